//! How the web console tells this cluster from others.

use clap::ValueEnum;
use vaylix_controlplane::ClusterLabel;

use crate::flags::Flags;

/// Each has a rule in `web/style.css`.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Color {
    Teal,
    Blue,
    Purple,
    Green,
    Orange,
    Red,
    Gray,
}

pub(crate) fn label(flags: &Flags) -> ClusterLabel {
    let color = flags.console_color.to_possible_value().expect("no color is skipped");
    ClusterLabel { name: flags.console_name.clone().unwrap_or_default(), color: color.get_name().to_owned() }
}
