//! What every command runs with: a client, the global flags, and the printer.
//!
//! Opening a session sends nothing, so commands that need no cluster work without one. `endpoints` and `advertised`
//! find further members for commands that need more than the given endpoints, and `names` the member that
//! an argument means.

mod advertised;
pub(crate) mod endpoints;
pub(crate) mod names;

use std::time::{Duration, Instant};

use holdfast_client::{Client, Options};

use crate::failure::Failure;
use crate::flags::Globals;
use crate::output::Printer;

/// Minimum timeout of a single request, however much of the command's time is used up.
const REQUEST_TIMEOUT_MIN: Duration = Duration::from_millis(500);

pub(crate) struct Session {
    pub(crate) client: Client,
    pub(crate) globals: Globals,
    pub(crate) options: Options,
    pub(crate) endpoints: Vec<String>,
    pub(crate) printer: Printer,
    begun: Instant,
}

impl Session {
    pub(crate) fn open(globals: Globals) -> Result<Self, Failure> {
        let endpoints = globals.endpoints();
        // May prompt for a password, which does not count towards the command's timeout.
        let options = globals.options()?;
        let client = globals.request.apply(Client::connect(endpoints.clone(), options.clone())?);
        let printer = Printer::new(globals.write_out, globals.byte_style());
        Ok(Self { client, globals, options, endpoints, printer, begun: Instant::now() })
    }

    /// A client for only one endpoint, with the remaining time of the command.
    pub(crate) fn client_of(&self, endpoint: &str) -> Result<Client, Failure> {
        let left = self.options.request_timeout.saturating_sub(self.begun.elapsed());
        let request_timeout = left.max(REQUEST_TIMEOUT_MIN);
        let client = Client::connect([endpoint], Options { request_timeout, ..self.options.clone() })?;
        Ok(self.globals.request.apply(client))
    }
}
