//! Tests when the tasks of neighbors get new log entries, in paused time.

use nostr_gateway_sys::clock::unix_now;
use tokio::time::{Instant, sleep};

use super::*;
use crate::query::batches::{self, BatchHead};

const AT_ONCE: Duration = Duration::from_millis(200);
const MAX_DELAY: Duration = Duration::from_secs(8);
const SECOND: Duration = Duration::from_secs(1);

struct Scene {
    log: Arc<MemoryLog>,
    released: BatchHead,
    note: Event,
}

impl Scene {
    fn new() -> Self {
        let log = MemoryLog::new();
        let released = batches::start(log.clone(), &Tasks::new());
        Self { log, released, note: event(1, "a note") }
    }

    /// Notes have come for a minute, and the last of them was just released.
    async fn busy() -> Self {
        let mut scene = Self::new();
        for _ in 0..60 {
            scene.commit(&scene.note, Audience::Public);
            sleep(SECOND).await;
        }
        scene.delay_of(&scene.note.clone()).await;
        scene
    }

    fn commit(&self, event: &Event, audience: Audience) {
        let event = VerifiedEvent::from_store(event.json()).unwrap();
        let placement = Placement::new(audience, vec![name("town")]);
        self.log.write(Write::direct(event, placement, Origin::Import, Box::new(drop))).unwrap();
    }

    /// Commits a public event, and waits for its release.
    async fn delay_of(&mut self, event: &Event) -> Duration {
        self.commit(event, Audience::Public);
        self.wait_for_release().await
    }

    async fn wait_for_release(&mut self) -> Duration {
        let head = *self.log.head().borrow();
        let started_at = Instant::now();
        self.released.wait_for(|released| *released >= head).await.unwrap();
        started_at.elapsed()
    }
}

#[tokio::test(start_paused = true)]
async fn the_delay_doubles_while_notes_keep_coming_and_ends_after_a_quiet_time() {
    let mut scene = Scene::new();
    let note = scene.note.clone();
    for _ in 0..2 {
        sleep(2 * MAX_DELAY).await;
        let mut delays = Vec::new();
        for _ in 0..9 {
            delays.push(scene.delay_of(&note).await.as_millis());
        }
        assert_eq!(delays, [200, 200, 400, 800, 1_600, 3_200, 6_400, 8_000, 8_000]);
    }
}

#[tokio::test(start_paused = true)]
async fn old_events_deletions_and_a_full_batch_do_not_wait() {
    let mut scene = Scene::busy().await;
    let note = scene.note.clone();
    for urgent in [event_at(unix_now() - 7_200, 1, "old"), event(5, ""), event(62, "")] {
        scene.commit(&note, Audience::Public);
        sleep(SECOND).await;
        assert_eq!(scene.delay_of(&urgent).await, AT_ONCE, "{}", urgent.json());
    }
    for (count, delay) in [(199, MAX_DELAY), (200, AT_ONCE)] {
        (0..count).for_each(|_| scene.commit(&note, Audience::Public));
        assert_eq!(scene.wait_for_release().await, delay, "{count} notes");
    }
}

#[tokio::test(start_paused = true)]
async fn private_events_change_the_timing_of_no_public_one() {
    let mut scene = Scene::new();
    let note = scene.note.clone();
    for _ in 0..10 {
        scene.commit(&note, Audience::Private);
        assert_eq!(scene.wait_for_release().await, MAX_DELAY);
    }
    for _ in 0..2 {
        assert_eq!(scene.delay_of(&note).await, AT_ONCE);
    }

    let mut scene = Scene::busy().await;
    scene.commit(&event(5, ""), Audience::Private);
    assert_eq!(scene.delay_of(&note).await, MAX_DELAY);
}
