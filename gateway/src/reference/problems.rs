//! Checks that the manual explains every problem.

use crate::pipeline::problems::ProblemCode;

#[test]
fn every_code_is_in_the_troubleshooting_guide() {
    let guide = super::read("docs/guide/troubleshooting.md");
    let first_cells = Vec::from_iter(guide.lines().filter_map(|line| line.split('|').nth(1)));
    for code in ProblemCode::ALL {
        let name = format!("`{}`", code.name());
        assert!(first_cells.iter().any(|cell| cell.contains(&name)), "{name} has no row");
    }
}
