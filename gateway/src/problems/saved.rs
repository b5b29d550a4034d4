//! Saves which problems are listed, and since when, so that a restart does not make them new.

use std::{
    fs::File,
    io::Write,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use crate::{
    filesystem,
    pipeline::problems::{Problem, ProblemCode, Severity},
    tasks,
};

const FILE_NAME: &str = "problems.json";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SavedProblem {
    pub code: ProblemCode,
    pub subject: String,
    pub severity: Severity,
    pub since: u64,
}

impl From<&Problem> for SavedProblem {
    fn from(Problem { code, subject, severity, since, .. }: &Problem) -> Self {
        Self { code: *code, subject: subject.clone(), severity: *severity, since: *since }
    }
}

/// A file and not a table, because a failing database is one of the problems.
pub(super) struct ProblemFile {
    path: PathBuf,
    content: Vec<SavedProblem>,
}

impl ProblemFile {
    /// A missing or damaged file only makes the problems new.
    pub fn read(data_dir: &Path) -> Self {
        let path = data_dir.join(FILE_NAME);
        let content =
            std::fs::read(&path).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        Self { path, content: content.unwrap_or_default() }
    }

    pub fn content(&self) -> &[SavedProblem] {
        &self.content
    }

    /// Writes changes. After a failure, the next call tries again.
    pub async fn save(&mut self, problems: Vec<SavedProblem>) {
        if problems == self.content {
            return;
        }

        let (path, bytes) = (self.path.clone(), serde_json::to_vec(&problems).unwrap_or_default());
        let create = move |draft: &Path| {
            let mut file = File::create(draft)?;
            file.write_all(&bytes).map(|()| file)
        };
        match tasks::blocking(move || filesystem::replace(&path, create)).await.flatten() {
            Ok(()) => self.content = problems,
            Err(error) => tracing::debug!(%error, "cannot save the list of problems"),
        }
    }
}
