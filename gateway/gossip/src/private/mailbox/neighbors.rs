//! Exchanges reports with the members that are neighbors. While they answer, they get no mail.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;
use nostr_gateway_protocol::private::{MemberId, mailbox::Introduction};
use tokio::time::{Instant, timeout};

use super::TopicMailbox;
use crate::private::{
    endpoint,
    introduction::{self, People},
    member,
};

/// A neighbor whose laptop was closed stays one for a while. Its mail must not wait for that.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// The shortest time between two introductions to one member, and the same after a failure.
const MIN_INTERVAL: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Neighbors {
    /// Those that have not answered the last introduction.
    silent: BTreeSet<MemberId>,
    called_at: BTreeMap<MemberId, Instant>,
}

impl Neighbors {
    /// Returns whether a member may be called now, and records the call.
    fn start_call(&mut self, member: MemberId) -> bool {
        let interval = if self.silent.contains(&member) { RETRY_INTERVAL } else { MIN_INTERVAL };
        let is_due = self.called_at.get(&member).is_none_or(|at| at.elapsed() >= interval);
        if is_due {
            self.called_at.insert(member, Instant::now());
        }
        is_due
    }
}

impl TopicMailbox {
    fn neighbor_ids(&self) -> BTreeSet<MemberId> {
        self.state.neighbors().iter().map(member).collect()
    }

    pub(super) fn connected(&self) -> BTreeSet<MemberId> {
        &self.neighbor_ids() - &self.neighbors.lock().silent
    }

    /// Starts introductions with the neighbors that have not heard the present report.
    pub(super) fn report_to_neighbors(self: &Arc<Self>) {
        let ids = self.neighbor_ids();
        let uninformed = self.with(|machine, context| {
            Vec::from_iter(ids.iter().copied().filter(|id| machine.has_news_for(*id, context.now)))
        });
        let mut neighbors = self.neighbors.lock();
        neighbors.silent.retain(|id| ids.contains(id));
        neighbors.called_at.retain(|id, _| ids.contains(id));
        for member in uninformed.into_iter().filter(|member| neighbors.start_call(*member)) {
            let own = self.clone();
            self.tasks.spawn("mail report", async move {
                own.tasks.token().run_until_cancelled(own.call(member)).await;
            });
        }
    }

    /// Does an introduction with these members now, if they are neighbors.
    pub(super) async fn call_all(&self, mut members: BTreeSet<MemberId>) {
        members = &members & &self.connected();
        join_all(members.into_iter().map(|member| self.call(member))).await;
    }

    async fn call(&self, member: MemberId) {
        let calling = async {
            let connections = &self.services.sync.start.connections;
            let connection = connections.connect(endpoint(member)?).await.ok()?;
            introduction::initiate(&self.topic, &connection).await.ok()
        };
        if timeout(ANSWER_TIMEOUT, calling).await.ok().flatten().is_none() {
            self.neighbors.lock().silent.insert(member);
            self.wake.notify_one();
        }
    }

    /// Creates this gateway's part of an introduction.
    pub(in crate::private) async fn introduce(
        self: &Arc<Self>,
        member: MemberId,
    ) -> (People, Introduction) {
        // The actor logs why this fails. An older report is true too.
        drop(self.load_log_if_cheap().await);
        self.with(|machine, context| (self.set_people(machine), machine.introduce(member, context)))
    }

    pub(in crate::private) fn on_introduced(
        &self,
        member: MemberId,
        sent: &Introduction,
        received: &Introduction,
    ) {
        self.neighbors.lock().silent.remove(&member);
        if self.change(|machine, now| machine.on_introduced(member, sent, received, now)) {
            self.topic.tell_neighbors.notify_one();
        }
    }
}
