//! The terminal while `top` is live.

use rustix::termios::tcgetwinsize;

use crate::failure::Failure;
use crate::output;
use crate::text::printable;

/// Switches to the alternate screen, and hides the cursor.
const ENTER: &str = "\x1b[?1049h\x1b[?25l";
const LEAVE: &str = "\x1b[?25h\x1b[?1049l";
const CURSOR_HOME: &str = "\x1b[H";
const CLEAR_BELOW: &str = "\x1b[J";

#[derive(Clone, Copy, Debug)]
pub(super) struct Size {
    pub(super) columns: usize,
    pub(super) rows: usize,
}

/// For a terminal that reports no size.
const DEFAULT_SIZE: Size = Size { columns: 80, rows: 24 };

/// Restores the earlier contents of the terminal when it is dropped.
pub(super) struct Screen(());

impl Screen {
    pub(super) fn enter() -> Result<Self, Failure> {
        output::write(ENTER.as_bytes()).map(Self)
    }

    /// `render` returns lines that fit the present size.
    pub(super) fn draw(&self, render: impl FnOnce(Size) -> Vec<String>) -> Result<(), Failure> {
        let reported = tcgetwinsize(std::io::stdout()).ok().filter(|size| size.ws_col > 0 && size.ws_row > 0);
        let size = reported.map_or(DEFAULT_SIZE, |size| Size { columns: size.ws_col.into(), rows: size.ws_row.into() });
        // One write, so that it does not flicker. A line break after the last row would scroll.
        let lines: Vec<_> = render(size).iter().map(|line| printable(line)).collect();
        output::write(format!("{CURSOR_HOME}{CLEAR_BELOW}{}", lines.join("\n")).as_bytes())
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // A closed terminal needs no restoring.
        let _ = output::write(LEAVE.as_bytes());
    }
}
