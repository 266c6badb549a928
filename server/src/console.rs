//! How the web console tells this cluster from others.

use clap::ValueEnum;
use vaylix_controlplane::ClusterLabel;

use crate::options::Options;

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

pub(crate) fn label(options: &Options) -> ClusterLabel {
    let color = options.console_color.to_possible_value().expect("no color is skipped");
    ClusterLabel {
        name: options.console_name.clone().unwrap_or_default(),
        color: color.get_name().to_owned(),
        serves_flags: options.openfeature.flags_port.is_some(),
    }
}
