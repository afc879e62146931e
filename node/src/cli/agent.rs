//! `holdfast agent`: runs the agent until it is stopped.

use std::sync::Arc;

use clap::{ArgMatches, Command};
use holdfast_base::env::{Disk, Halt, RealDisk, exit_now, ignore_hangup};
use holdfast_node::agent::{Agent, AgentSettings};
use holdfast_node::config::CompatMode;
use holdfast_node::config::agent::{AgentConfig, resolve, settings};
use holdfast_node::node::io::EXIT_HALTED;

use super::{
    EXIT_OK, EXIT_START_FAILED, EXIT_USAGE, allocator, flags_of, logging, notify, print, serve, signals, text_arg,
};

/// An agent serves one machine's applications, and each thread keeps memory of its own.
const THREADS: usize = 2;

pub fn command() -> Command {
    Command::new("agent")
        .about("Give the applications on this machine one endpoint that hides failovers")
        .long_about(
            "Give the applications on this machine one endpoint that hides failovers. See docs/operate/agent.md.\n\n\
             Each flag is also an environment variable, HOLDFAST_<NAME> (upper case, underscores). Flags override \
             the environment.",
        )
        .args_override_self(true)
        .args(settings().map(text_arg))
}

pub fn run(matches: &ArgMatches) -> u8 {
    ignore_hangup();
    match resolve(&flags_of(matches, settings()), &serve::environment()) {
        Ok(config) => run_agent(config, CompatMode::Holdfast),
        Err(error) => {
            print::error(&format!("holdfast: {error}"));
            EXIT_USAGE
        }
    }
}

pub fn run_agent(config: AgentConfig, compat_mode: CompatMode) -> u8 {
    // The agent's only files are its Unix sockets. Applications of other users reach them through its group.
    rustix::process::umask(0o007.into());
    allocator::start_purging();
    if let Err(error) = logging::install(&config.log, "agent") {
        print::error(&format!("holdfast: log setup failed: {error}"));
        return EXIT_USAGE;
    }
    serve::log_warnings(&config.warnings);
    config.settings.limits.memory.set_for_process();
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder.worker_threads(THREADS);
    serve::run_until_exit(builder, serve_until_signal(config.settings, compat_mode))
}

async fn serve_until_signal(settings: AgentSettings, compat_mode: CompatMode) -> u8 {
    let Some((mut signals, reloading)) = signals::install() else { return EXIT_START_FAILED };
    let halt = Halt::new(|_reason| exit_now(EXIT_HALTED));
    halt.supervise("reload", reloading);
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let agent = match Agent::start(&settings, settings.connector(), &disk, &halt).await {
        Ok(agent) => agent,
        Err(error) => {
            tracing::error!(%error, doc = "docs/operate/agent.md", "agent startup failed");
            return EXIT_START_FAILED;
        }
    };
    if compat_mode == CompatMode::Etcd {
        // etcd's line, which scripts wait for.
        tracing::info!("started gRPC proxy");
    }
    // Without waiting for a quorum: applications that start after the agent must not depend on one.
    let running = async {
        notify::ready().await;
        futures::future::pending::<()>().await;
    };
    tokio::select! {
        biased;
        signal = signals.next() => tracing::info!(signal, "received signal; shutting down"),
        () = running => {}
    }
    notify::stopping();
    tokio::select! {
        biased;
        signal = signals.next() => tracing::warn!(signal, "forced shutdown"),
        () = agent.stop() => {}
    }
    EXIT_OK
}
