//! Reads the expected results from the table of ordinary tasks in README.md, their only source.

const README: &str = include_str!("README.md");

/// The columns after the library and its test.
const TASKS: [&str; 6] = ["publish", "page back", "count", "search", "auth", "restart"];

/// The result of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Passes,
    Fails,
    /// The library has no function for the task.
    Absent,
}

impl Outcome {
    /// Splits a line of a test program into the outcome and the rest.
    pub fn from_line(line: &str) -> Option<(Self, &str)> {
        [("ok ", Self::Passes), ("not ok ", Self::Fails), ("absent ", Self::Absent)]
            .into_iter()
            .find_map(|(prefix, outcome)| Some((outcome, line.strip_prefix(prefix)?)))
    }

    fn from_cell(cell: &str) -> Self {
        match cell {
            "yes" => Self::Passes,
            "fails, as with strfry" => Self::Fails,
            "no function" => Self::Absent,
            _ => panic!("unknown result {cell:?} in README.md"),
        }
    }
}

/// The expected results of one library.
pub struct Row {
    library: &'static str,
    /// The entry of `LIBRARIES` that checks this row.
    pub test: &'static str,
    outcomes: [Outcome; TASKS.len()],
}

impl Row {
    fn parse(line: &'static str) -> Self {
        let mut cells = line.trim_matches('|').split('|').map(str::trim);
        let library = cells.next().unwrap();
        let test = cells.next().unwrap().trim_matches('`');
        let outcomes: Vec<Outcome> = cells.map(Outcome::from_cell).collect();

        Self { library, test, outcomes: outcomes.try_into().expect("a cell for each task") }
    }
}

/// Parses the table.
pub fn rows() -> impl Iterator<Item = Row> {
    let header = format!("| Library | Test | {} |", TASKS.join(" | "));
    let (_, rest) = README.split_once(&header).expect("README.md has the table of tasks");

    // Skips the end of the header and the line below it.
    rest.lines().skip(2).take_while(|line| line.starts_with('|')).map(Row::parse)
}

/// Lists the cells of one test by the title of their check: the task, after the library if the test has several.
pub fn cells(test: &str) -> Vec<(String, Outcome)> {
    let rows: Vec<Row> = rows().filter(|row| row.test == test).collect();

    let mut cells = Vec::new();
    for row in &rows {
        let prefix = if rows.len() > 1 { format!("{} ", row.library) } else { String::new() };
        let titles = TASKS.iter().map(|task| format!("{prefix}{task}"));
        cells.extend(titles.zip(row.outcomes));
    }
    cells
}
