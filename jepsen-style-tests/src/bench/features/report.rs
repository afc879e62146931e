//! The table of ratios, with the worst one first.

use super::{Case, FeatureArgs, FeatureRun, Security, Setting};
use crate::bench::report::BenchRecord;
use crate::bench::table::{Table, median, mib, number};
use crate::bench::target::BenchKind;

pub(super) fn render(
    record: &BenchRecord<FeatureRun>,
    args: &FeatureArgs,
    settings: &[Setting],
    cases: &[Case],
) -> String {
    let first = ["feature", "through", "clients", "Holdfast/s", "etcd/s"].map(str::to_owned);
    let mut table = Table::new(first.into_iter().chain(settings.iter().map(Setting::name)).collect());
    let mut rows: Vec<_> = cases.iter().map(|case| row(&record.runs, *case, settings)).collect();
    rows.sort_by(|(one, _), (other, _)| one.total_cmp(other));
    table.rows = rows.into_iter().map(|(_, cells)| cells).collect();

    let memory = settings.iter().map(|setting| {
        let [holdfast, etcd] = [BenchKind::Holdfast, BenchKind::Etcd].map(|kind| {
            let runs = record.runs.iter().filter(|run| run.kind == kind && run.setting == *setting);
            number(median(runs.map(|run| mib(run.resident_bytes)).collect()), 0)
        });
        format!("- memory of three members, {}: Holdfast {holdfast} MiB, etcd {etcd} MiB\n", setting.name())
    });
    let failures = record.runs.iter().filter_map(|run| {
        let Case { feature, interface } = run.case;
        Some(format!("- FAILED: {}, {}, {interface}: {}\n", run.kind, feature.name, run.rate.as_ref().err()?))
    });
    format!(
        "{}- seed {}; medians of {} alternating rounds of {:?}; rates are those of the first column of ratios\n\
         - a ratio is Holdfast's rate divided by etcd's of the same round\n\n{}\n{}",
        record.heading(),
        args.setup.seed,
        args.rounds,
        args.seconds,
        table.render(),
        memory.chain(failures).collect::<String>(),
    )
}

/// The worst ratio of a case, and its cells.
fn row(runs: &[FeatureRun], case: Case, settings: &[Setting]) -> (f64, Vec<String>) {
    // By round.
    let rates = |kind, setting| -> Vec<Option<f64>> {
        let is_of_case =
            |run: &FeatureRun| run.case.feature.name == case.feature.name && run.case.interface == case.interface;
        let runs = runs.iter().filter(|run| run.kind == kind && run.setting == setting && is_of_case(run));
        runs.map(|run| run.rate.as_ref().ok().copied()).collect()
    };
    let ratio = |&setting: &Setting| {
        let pairs = std::iter::zip(rates(BenchKind::Holdfast, setting), rates(BenchKind::Etcd, setting));
        median(pairs.filter_map(|(holdfast, etcd)| Some(holdfast? / etcd?)).collect())
    };
    let ratios: Vec<f64> = settings.iter().map(ratio).collect();
    let mut cells = vec![case.feature.name.to_owned(), case.interface.to_string(), case.clients().to_string()];
    for kind in [BenchKind::Holdfast, BenchKind::Etcd] {
        let rate = median(rates(kind, settings[0]).into_iter().flatten().collect());
        cells.push(number(rate, usize::from(rate < 100.0)));
    }
    cells.extend(ratios.iter().map(|ratio| number(*ratio, 2)));
    (ratios.into_iter().fold(f64::INFINITY, f64::min), cells)
}

impl Setting {
    pub(super) fn name(&self) -> String {
        format!("{} keys{}", self.keys, if self.security == Security::Secure { ", secure" } else { "" })
    }
}

#[cfg(test)]
mod tests {
    use super::super::interfaces::Interface;
    use super::super::table::FEATURES;
    use super::*;

    #[test]
    fn row_has_the_median_of_each_setting_and_leaves_out_failed_rounds() {
        let case = Case { feature: &FEATURES[0], interface: Interface::Grpc };
        let settings = [10, 100].map(|keys| Setting { keys, security: Security::Plain });
        let run =
            |kind, at: usize, rate| FeatureRun { kind, setting: settings[at], round: 0, case, rate, resident_bytes: 0 };
        let (holdfast, etcd) = (BenchKind::Holdfast, BenchKind::Etcd);
        let runs = [
            run(holdfast, 0, Err("failed".to_owned())),
            run(etcd, 0, Ok(100.0)),
            run(holdfast, 0, Ok(600.0)),
            run(etcd, 0, Ok(300.0)),
            run(holdfast, 1, Ok(1.0)),
            run(etcd, 1, Ok(2.0)),
        ];
        let (worst, cells) = row(&runs, case, &settings);
        assert_eq!((worst, cells[3..].join(" ")), (0.5, "600 200 2.00 0.50".to_owned()));
    }
}
