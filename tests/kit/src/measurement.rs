//! Values that tests measure and do not check.

/// Prints a measured value, which `--nocapture` shows.
#[allow(clippy::print_stdout, reason = "the developer who runs the test reads it")]
pub fn print_measurement(name: &str, value: f64, unit: &str) {
    println!("figure\t{name}\t{value:.3}\t{unit}");
}
