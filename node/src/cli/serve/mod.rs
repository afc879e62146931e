//! `holdfast serve`: runs one member until it is stopped.

pub mod check;

use std::collections::BTreeMap;
use std::io::Read;
use std::path::PathBuf;

use clap::ArgMatches;
use holdfast_base::env::{exit_now, ignore_hangup};
use holdfast_base::rt;
use holdfast_node::config::{CompatMode, Config, ConfigError, config_file_of, configure};
use holdfast_node::journal::Journal;
use holdfast_node::node::Node;
use holdfast_node::node::io::{EXIT_HALTED, Io};

use super::{EXIT_OK, EXIT_START_FAILED, EXIT_USAGE, allocator, flags_of, logging, notify, print, signals, traces};

/// Stops the member when its standard input ends: `dev` holds the other end of the pipe and so leaves no members
/// behind.
pub const STOP_WITH_PARENT: &str = "stop-with-parent";

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum StopTrigger {
    Signals,
    /// Also the end of standard input.
    Parent,
}

/// From the arguments of `serve`, the environment and the file.
pub fn config_of(matches: &ArgMatches) -> Result<Config, ConfigError> {
    let environment = environment();
    let path = matches.get_one::<String>("config-file").map(PathBuf::from).or_else(|| config_file_of(&environment));
    configure(CompatMode::Holdfast, &flags_of(matches, CompatMode::Holdfast.settings()), &environment, path.as_deref())
}

pub fn run(matches: &ArgMatches) -> u8 {
    ignore_hangup();
    let config = match config_of(matches) {
        Ok(config) => config,
        Err(error) => {
            print::error(&format!("holdfast: {error}"));
            return EXIT_USAGE;
        }
    };
    allocator::start_purging();
    let journal = match logging::install(&config.log, &config.settings.name) {
        Ok(journal) => journal,
        Err(error) => {
            print::error(&format!("holdfast: log setup failed: {error}"));
            return EXIT_USAGE;
        }
    };
    let stop_trigger = if matches.get_flag(STOP_WITH_PARENT) { StopTrigger::Parent } else { StopTrigger::Signals };
    run_member(config, journal, stop_trigger)
}

/// Runs a member until it is stopped. The logger must be installed.
pub fn run_member(config: Config, journal: Journal, stop_trigger: StopTrigger) -> u8 {
    log_warnings(&config.warnings);
    config.settings.limits.memory.set_for_process();
    run_until_exit(tokio::runtime::Builder::new_multi_thread(), serve(config, journal, stop_trigger))
}

pub fn log_warnings(warnings: &[String]) {
    for warning in warnings {
        tracing::warn!(detail = warning, "configuration warning");
    }
}

/// Ends the process with the exit code of `work`. Returns only if the runtime does not start.
pub fn run_until_exit(mut builder: tokio::runtime::Builder, work: impl Future<Output = u8>) -> u8 {
    let runtime = match builder.enable_all().thread_name("holdfast").on_thread_park(rt::run_broadcast).build() {
        Ok(runtime) => runtime,
        Err(error) => {
            print::error(&format!("holdfast: runtime start failed: {error}"));
            return EXIT_START_FAILED;
        }
    };
    let code = runtime.block_on(rt::catch_panic(work)).unwrap_or_else(|panic| {
        tracing::error!(event = "crash", reason = %panic, doc = "docs/runbooks/member-exits.md#halted", "node halted");
        EXIT_HALTED
    });
    // Do not wait for threads that read standard input or belong to RocksDB.
    exit_now(code)
}

/// The environment variables that are valid UTF-8.
pub fn environment() -> BTreeMap<String, String> {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect()
}

async fn serve(config: Config, journal: Journal, stop_trigger: StopTrigger) -> u8 {
    let Some((mut signals, reloading)) = signals::install() else { return EXIT_START_FAILED };
    let installed = traces::install(&config.traces, &config.settings);
    let tracer = installed.inspect_err(|error| tracing::error!(%error, "trace export unavailable")).ok().flatten();
    let io = Io { journal: Some(journal), tracer, ..Io::real() };
    io.halt.supervise("reload", reloading);
    let starting = Node::start(config.settings, io);
    let mut parent_exit = std::pin::pin!(wait_parent_exit(stop_trigger));
    let node = tokio::select! {
        biased;
        signal = signals.next() => {
            tracing::info!(signal, "startup interrupted");
            return EXIT_OK;
        }
        () = &mut parent_exit => {
            tracing::info!("parent process exited, shutting down");
            return EXIT_OK;
        }
        started = starting => match started {
            Ok(node) => node,
            Err(error) => {
                tracing::error!(
                    event = "member",
                    %error,
                    doc = "docs/runbooks/member-exits.md#startup-failed",
                    "startup failed"
                );
                return if error.is_wrong_setting() { EXIT_USAGE } else { EXIT_START_FAILED };
            }
        },
    };
    let running = async {
        node.ready().await;
        notify::ready().await;
        futures::future::pending::<()>().await;
    };
    tokio::select! {
        biased;
        signal = signals.next() => tracing::info!(event = "member", signal, "received signal; shutting down"),
        () = parent_exit => tracing::info!("parent process exited, shutting down"),
        () = running => {}
    }
    notify::stopping();
    tokio::select! {
        biased;
        signal = signals.next() => tracing::warn!(signal, "forced shutdown"),
        () = node.stop() => {}
    }
    EXIT_OK
}

/// Resolves when standard input has ended. Never resolves for `StopTrigger::Signals`.
async fn wait_parent_exit(stop_trigger: StopTrigger) {
    if stop_trigger == StopTrigger::Signals {
        futures::future::pending::<()>().await;
    }
    // An error counts as the end too: a dead parent closes its side of the pipe.
    let _ended = rt::spawn_blocking(|| {
        let mut ignored = [0; 64];
        while matches!(std::io::stdin().lock().read(&mut ignored), Ok(read) if read > 0) {}
    })
    .await;
}
