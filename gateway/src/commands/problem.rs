//! Commands for the list of problems, and its text for the terminal.

use clap::Args;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{
    Audited, Command, CommandError, Context, Entry, entry,
    format::{duration, escaped, fields},
    owner::sharing::Waiting,
};
use crate::{
    clock::unix_now,
    page::Role,
    pipeline::problems::{Problem, ProblemCode, Resolution},
    plural::pluralize,
    protocol::input,
};

pub const ALL: &[Entry] = &[
    entry::<ProblemList>(""),
    entry::<ProblemRetry>("`code` [`subject`]"),
    entry::<ProblemDismiss>("`code` [`subject`]"),
    entry::<Waiting>(""),
];

#[derive(Clone, Serialize, Deserialize)]
pub struct ProblemList {}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct ListedProblems {
    pub problems: Vec<Problem>,
}

impl Command for ProblemList {
    const NAME: &str = "problem_list";
    type Reply = ListedProblems;

    async fn run(&self, gateway: &Context) -> Result<ListedProblems, CommandError> {
        Ok(ListedProblems { problems: gateway.running()?.problems.list().await })
    }

    fn audit(&self, _: Option<&ListedProblems>) -> Audited {
        None
    }

    fn text(&self, reply: &ListedProblems) -> String {
        fields(14, rows(&reply.problems))
    }
}

/// The names and values with which `status` and `doctor` begin.
pub(super) fn rows(problems: &[Problem]) -> Vec<(&'static str, String)> {
    let count = pluralize(problems.len() as u64, "problem", "problems");
    let health = match problems.iter().filter(|problem| problem.is_serious()).count() {
        _ if problems.is_empty() => "ok".to_owned(),
        0 => format!("{count}, none serious"),
        serious => format!("{count}, {serious} serious"),
    };
    let mut rows = vec![("health", health)];
    for Problem { code, severity, since, effect, remedy, command, .. } in problems {
        let age = duration(unix_now().saturating_sub(*since));
        rows.push((severity.name(), format!("{}, for {age}: {}", code.name(), escaped(effect))));
        rows.push(("", format!("-> {remedy}: {}", escaped(command))));
    }
    rows
}

pub type ProblemRetry = Resolve<true>;
pub type ProblemDismiss = Resolve<false>;

#[derive(Clone, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Resolve<const RETRY: bool> {
    /// The problem's code, like delivery_failed
    code: String,
    /// Its relay or stream [default: all with this code]
    subject: Option<String>,
}

impl<const RETRY: bool> Resolve<RETRY> {
    const RESOLUTION: Resolution = if RETRY { Resolution::Retry } else { Resolution::Dismiss };
    const DONE: &str = if RETRY { "retried" } else { "dismissed" };

    pub(super) async fn select(&self, gateway: &Context) -> Result<Vec<Problem>, CommandError> {
        let hint = "`nostr-gateway problem list` shows the problems";
        let code = ProblemCode::named(&self.code).ok_or_else(|| {
            CommandError::invalid(format!("{:?} is not the code of a problem; {hint}", self.code))
        })?;
        let mut problems = gateway.running()?.problems.list().await;
        problems.retain(|problem| problem.code == code);
        if let Some(subject) = &self.subject {
            let url = input::relay_url(subject).ok();
            problems.retain(|one| one.subject == *subject || url.as_ref() == Some(&one.subject));
        }
        if problems.is_empty() {
            return Err(CommandError::unknown(format!("there is no such problem now; {hint}")));
        }
        Ok(problems)
    }
}

impl<const RETRY: bool> Command for Resolve<RETRY> {
    const NAME: &str = if RETRY { "problem_retry" } else { "problem_dismiss" };
    /// The problems that it has ended.
    type Reply = ListedProblems;

    async fn run(&self, gateway: &Context) -> Result<ListedProblems, CommandError> {
        let mut problems = Vec::new();
        for problem in self.select(gateway).await? {
            if gateway.running()?.problems.resolve(&problem, Self::RESOLUTION).await? {
                problems.push(problem);
            }
        }
        if problems.is_empty() {
            return Err(CommandError::refused(format!(
                "this problem cannot be {}; `nostr-gateway problem list` says what ends it",
                Self::DONE
            )));
        }
        Ok(ListedProblems { problems })
    }

    fn audit(&self, _: Option<&ListedProblems>) -> Audited {
        Some((Self::NAME, json!(self)))
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }

    fn text(&self, reply: &ListedProblems) -> String {
        let line = |problem: &Problem| format!("{}: {}\n", Self::DONE, escaped(&problem.effect));
        reply.problems.iter().map(line).collect()
    }
}
