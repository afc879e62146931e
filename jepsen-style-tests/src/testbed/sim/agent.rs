//! A simulated agent: a machine that runs the server's own `Agent::start`, and a record of its calls to members.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, Weak};

use futures::future::BoxFuture;
use holdfast_base::env::{Disk, FaultyDisk, Halt};
use holdfast_client::Connector;
use holdfast_node::agent::{Agent, AgentSettings};
use holdfast_node::net::{self, Channel, Dialer};
use http::Request;
use madsim::runtime::Handle;
use madsim::task::NodeId;
use parking_lot::Mutex;
use tonic::Status;
use tonic::body::Body;
use tower::{ServiceExt as _, service_fn};

use super::Trace;
use super::channels::{UrlConnector, change_responses};
use super::cluster::restart_process;

const PORT: u16 = 23790;

/// Cheap to clone.
#[derive(Clone)]
pub struct SimAgent {
    name: String,
    url: String,
    machine: NodeId,
    calls: CallRecorder,
    trace: Trace,
}

/// The agent's connector.
#[derive(Clone, Default)]
struct CallRecorder(Arc<Mutex<Calls>>);

#[derive(Default)]
struct Calls {
    /// The path of each call, for as long as the agent holds the call.
    open: Vec<Weak<String>>,
    /// By path, the endpoint from which the agent has last read a response.
    last_endpoints: BTreeMap<String, String>,
    received_bytes: usize,
}

impl SimAgent {
    /// `number` must be unique in the simulation.
    pub fn start(number: u8, endpoints: Vec<String>, trace: Trace) -> Self {
        let name = format!("agent{}", number + 1);
        let address = IpAddr::V4(Ipv4Addr::new(10, 1, 0, number + 1));
        let url = format!("http://{address}:{PORT}");
        let calls = CallRecorder::default();
        let init = {
            let (url, calls) = (url.clone(), calls.clone());
            move || serve(AgentSettings::new(endpoints.clone(), vec![url.clone()]), calls.clone())
        };
        let machine = Handle::current().create_node().name(&name).ip(address).init(init).build().id();
        trace.log(format!("{name} starts as {machine}"));
        Self { name, url, machine, calls, trace }
    }

    /// For use on an application's machine. It repeats no call.
    pub fn channel(&self) -> Channel {
        net::connect(&self.url, &Dialer::default()).expect("a well-formed address")
    }

    pub fn machine_id(&self) -> NodeId {
        self.machine
    }

    pub fn kill(&self) {
        self.trace.log(format!("{} is killed", self.name));
        Handle::current().kill(self.machine);
    }

    pub fn restart(&self) {
        self.trace.log(format!("{} starts again", self.name));
        restart_process(self.machine);
    }

    /// Connections stay open, and time passes.
    pub fn pause(&self) {
        self.trace.log(format!("{} is paused", self.name));
        Handle::current().pause(self.machine);
    }

    /// Ends [`Self::pause`].
    pub fn resume(&self) {
        self.trace.log(format!("{} goes on", self.name));
        Handle::current().resume(self.machine);
    }

    /// The number of calls and streams of this method that the agent has open at members.
    pub fn open_calls(&self, path: &str) -> usize {
        self.calls.0.lock().open.iter().filter_map(Weak::upgrade).filter(|open| **open == path).count()
    }

    /// The endpoint from which the agent has last read a response of this method.
    pub fn last_endpoint(&self, path: &str) -> Option<String> {
        self.calls.0.lock().last_endpoints.get(path).cloned()
    }

    /// Of all responses that the agent has read.
    pub fn received_bytes(&self) -> usize {
        self.calls.0.lock().received_bytes
    }
}

/// Makes the agents of this thread obey the server's table of mutants, on which their crate does not depend.
#[cfg(feature = "mutants")]
pub(super) fn connect_mutants() {
    use holdfast_agent::mutants::{Mutant, set_switch};
    use holdfast_base::mutant_active;

    set_switch(|mutant| match mutant {
        Mutant::WriteRepeatedWithoutKey => mutant_active!(AgentRepeatsWithoutKey),
        Mutant::DeadClientRenewed => mutant_active!(AgentRenewsForDeadClient),
        Mutant::ProgressOvertakesEvent => mutant_active!(AgentProgressOvertakesEvent),
    });
}

/// The main task of the machine; runs until it is killed.
async fn serve(settings: AgentSettings, calls: CallRecorder) {
    let disk: Arc<dyn Disk> = Arc::new(FaultyDisk::new(0));
    let halt = Halt::new(|reason| panic!("agent halted: {reason}"));
    let _agent = Agent::start(&settings, Arc::new(calls), &disk, &halt).await.expect("the agent starts");
    futures::future::pending().await
}

impl Connector for CallRecorder {
    fn connect(&self, address: &str) -> BoxFuture<'static, Result<Channel, Status>> {
        let connecting = UrlConnector.connect(address);
        let (recorder, endpoint) = (self.clone(), address.to_owned());
        Box::pin(async move {
            let channel = connecting.await?;
            Ok(Channel::new(service_fn(move |request: Request<Body>| {
                recorder.record_call(channel.clone(), endpoint.clone(), request.uri().path()).oneshot(request)
            })))
        })
    }
}

impl CallRecorder {
    /// Returns the channel for this one call.
    fn record_call(&self, channel: Channel, endpoint: String, path: &str) -> Channel {
        let path = Arc::new(path.to_owned());
        let mut calls = self.0.lock();
        calls.open.retain(|open| open.strong_count() > 0);
        calls.open.push(Arc::downgrade(&path));
        let recorder = self.clone();
        change_responses(channel, move |_, data| {
            let mut calls = recorder.0.lock();
            calls.received_bytes += data.len();
            calls.last_endpoints.insert(path.to_string(), endpoint.clone());
            Ok(data)
        })
    }
}
