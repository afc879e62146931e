//! Limits one step of a long scan by rows and by bytes, because a single key may have a megabyte.

pub(super) const STEP_BYTES_MAX: usize = 1024 * 1024;
/// A step may begin with the last row of the one before, and must get past it.
const ROWS_MIN: usize = 2;

pub(super) struct StepBudget {
    rows_max: usize,
    rows: usize,
    bytes: usize,
}

impl StepBudget {
    pub fn new(rows_max: usize) -> Self {
        Self { rows_max, rows: 0, bytes: 0 }
    }

    /// Counts a row. Returns `false` if it belongs to the next step.
    pub fn admit(&mut self, bytes: usize) -> bool {
        let is_spent = self.rows >= self.rows_max || (self.rows >= ROWS_MIN && self.bytes >= STEP_BYTES_MAX);
        self.rows += 1;
        self.bytes += bytes;
        !is_spent
    }
}
