//! `jepsen check` and its search: small histories with known results, and a comparison with a brute-force checker.

mod against_brute_force;
mod check_command;
