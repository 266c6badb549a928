//! The rule for paused flags in plans: a plan changes the flag, and keeps its pause.

use vaylix_flags::Flag;

/// What a plan does to a stored flag.
pub(super) enum Outcome {
    /// The flag gets the wanted value, or is deleted.
    AsWanted,
    /// The flag has the wanted definition in another spelling, as after a pause and a resume.
    Equal,
    /// The flag gets this value: the wanted definition with the stored pause.
    Paused(Vec<u8>),
    /// The flag stays, because its users would no longer get the value of the pause.
    Skipped,
}

/// `wanted` is none for a deletion.
pub(super) fn outcome(name: &str, stored: &[u8], wanted: Option<&[u8]>) -> Outcome {
    if wanted == Some(stored) {
        return Outcome::AsWanted;
    }
    // An invalid stored flag has no pause, and the write refuses an invalid new flag.
    let (Ok(old), Ok(new)) =
        (Flag::parse(name, stored), wanted.map(|value| Flag::parse(name, value)).transpose())
    else {
        return Outcome::AsWanted;
    };
    if new.as_ref().is_some_and(|new| new.to_json() == old.to_json()) {
        return Outcome::Equal;
    }
    let (Some(variant), Some(value)) = (old.paused_variant(), old.paused_value()) else {
        return Outcome::AsWanted;
    };
    let Some(mut new) = new else { return Outcome::Skipped };
    // A source that tries to switch a flag off must not seem applied while users still get the feature.
    let disables = new.is_disabled_when_resumed() && !old.is_disabled_when_resumed();
    let is_off = old.variant_for("off").is_ok_and(|off| off == variant);
    if !is_off && (disables || new.paused_value().is_some_and(|own| own != value)) {
        return Outcome::Skipped;
    }
    if new.pause(variant).is_ok() && new.paused_value() == Some(value) {
        Outcome::Paused(new.to_json().into_bytes())
    } else {
        Outcome::Skipped
    }
}
