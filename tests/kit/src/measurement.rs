//! Values that tests measure and do not check. `bench/console` collects them.

/// Prints a measured value in the format that `bench/console` reads.
#[allow(clippy::print_stdout, reason = "bench/console reads it")]
pub fn print_measurement(name: &str, value: f64, unit: &str) {
    println!("figure\t{name}\t{value:.3}\t{unit}");
}
