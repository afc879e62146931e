//! One row for all rounds of a load: medians of rates and latencies, and the worst or the sum of everything else.

use super::probe::Essential;
use super::{OverloadArgs, Phase};
use crate::bench::table::{Table, median, ms, number};

pub fn render(phases: &[Phase], args: &OverloadArgs) -> String {
    let columns = "server;load;capacity/s;offered;goodput;rejected;failed;renewal p99;lock p99;new leader;lost leases;\
                   MiB;normal after;generator;members";
    let mut table = Table::new(columns.split(';').map(str::to_owned).collect());
    for of_load in phases.chunk_by(|a, b| (&a.server, a.load) == (&b.server, b.load)) {
        let mut of_load: Vec<&Phase> = of_load.iter().collect();
        of_load.sort_by_key(|phase| phase.factor);
        table.rows.extend(of_load.chunk_by(|a, b| a.factor == b.factor).map(row));
    }
    let OverloadArgs { keys, rounds, seconds, scanners, .. } = args;
    let mut text = format!(
        "{}\nRounds: {rounds} of {seconds} s. A write passes over {keys} keys, a read over three times as many.\n",
        table.render()
    );
    text.extend(args.scan_delay_ms.map(|ms| format!("On Holdfast, every 100 of them take {ms} ms longer.\n")));
    text.extend(args.sync_delay_ms.map(|ms| format!("Its syncs take {ms} ms longer.\n")));
    let has_scans = phases.iter().any(|phase| phase.factor.is_none());
    text.extend(has_scans.then(|| format!("Scans: {scanners} clients read a million keys each, without delays.\n")));
    text
}

fn row(rounds: &[&Phase]) -> Vec<String> {
    let median_of = |of: &dyn Fn(&Phase) -> f64| median(rounds.iter().map(|phase| of(phase)).collect());
    let percent = |of: &dyn Fn(&Phase) -> f64| format!("{:.0} %", median_of(of) * 100.0);
    let offered = |phase: &Phase| (phase.counts.served + phase.counts.rejected + phase.counts.failed) as f64;
    let p99 = |of: fn(&Essential) -> u32| {
        let loaded = median_of(&|phase| ms(of(&phase.loaded)));
        let unloaded = median_of(&|phase| ms(of(&phase.baseline.unloaded)));
        let worst = rounds.iter().map(|phase| ms(of(&phase.loaded))).fold(0.0, f64::max);
        format!("{} ms ({:.1}x, worst {:.1}x)", number(loaded, 1), loaded / unloaded, worst / unloaded)
    };
    let (first, capacity) = (rounds[0], median_of(&|phase| phase.baseline.capacity));
    let recovery_s = rounds.iter().try_fold(0.0, |longest, phase| Some(phase.recovery_s?.max(longest)));
    vec![
        first.server.clone(),
        format!("{:?}", first.load).to_lowercase(),
        number(capacity, usize::from(capacity < 10.0)),
        first.factor.map(|factor| format!("{factor}x")).unwrap_or_default(),
        percent(&|phase| phase.counts.served_per_s() / phase.baseline.capacity),
        percent(&|phase| phase.counts.rejected as f64 / offered(phase)),
        rounds.iter().map(|phase| phase.counts.failed).sum::<u64>().to_string(),
        p99(|calls| calls.renewals.p99_us),
        p99(|calls| calls.locks.p99_us),
        if rounds.iter().any(|phase| phase.has_leader_changed) { "yes" } else { "no" }.to_owned(),
        rounds.iter().map(|phase| phase.loaded.lost_leases).sum::<usize>().to_string(),
        rounds.iter().map(|phase| phase.resident_bytes_max >> 20).max().unwrap_or(0).to_string(),
        recovery_s.map_or_else(|| "never".to_owned(), |seconds| format!("{seconds:.1} s")),
        percent(&|phase| phase.generator_share),
        percent(&|phase| phase.members_share),
    ]
}
