//! `holdfastctl status`, as an operator sees it.

use std::time::{Duration, Instant};

use super::{WAIT_TIMEOUT, holdfastctl_bin, run, until};

const ANSWER_TIME_MAX: Duration = Duration::from_secs(2);

/// Repeats the command until it ends in time with `code`, and its output has all `texts`. `flags` come before `status`.
pub async fn expect_status(flags: &[String], code: i32, texts: &[&str]) {
    let args = [flags, &["status".to_owned()]].concat();
    let what = format!("status {code} with {texts:?}");
    let output = until(WAIT_TIMEOUT, &what, || async {
        let begun = Instant::now();
        let ran = tokio::task::block_in_place(|| run(&holdfastctl_bin(), &args, "", WAIT_TIMEOUT));
        let (took, output) = (begun.elapsed(), ran.combined_output());
        let is_expected = ran.code == Some(code) && texts.iter().all(|text| output.contains(text));
        if is_expected && took <= ANSWER_TIME_MAX { Ok(ran.out()) } else { Err(format!("after {took:?}: {output}")) }
    });
    println!("{}", output.await);
}
