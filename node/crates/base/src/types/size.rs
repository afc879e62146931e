//! Sizes in messages for people.

use std::fmt;

const UNITS: [&str; 5] = ["kB", "MB", "GB", "TB", "PB"];

/// Prints a number of bytes as etcd's tools do: `512 B`, `1.2 GB`, in powers of 1000, with two significant digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ByteSize(pub u64);

impl fmt::Display for ByteSize {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (mut rest, mut unit) = (self.0 as f64, "B");
        for larger in UNITS {
            if rest < 999.5 {
                break;
            }
            (rest, unit) = (rest / 1000.0, larger);
        }
        if rest < 9.95 && unit != "B" { write!(out, "{rest:.1} {unit}") } else { write!(out, "{rest:.0} {unit}") }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_sizes_are_formatted_like_etcd() {
        let sizes = [
            (0, "0 B"),
            (999, "999 B"),
            (1_000, "1.0 kB"),
            (20_480, "20 kB"),
            (9_999_999, "10 MB"),
            (2_147_483_648, "2.1 GB"),
        ];
        for (bytes, text) in sizes {
            assert_eq!(ByteSize(bytes).to_string(), text);
        }
    }
}
