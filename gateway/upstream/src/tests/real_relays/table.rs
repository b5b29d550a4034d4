//! Runs every caller against every habit. All must arrive that the relay gives or takes, and a caller must never
//! claim to be complete while something is missing.

use std::{panic::AssertUnwindSafe, rc::Rc};

use futures_util::FutureExt;

use super::{
    MINUTE, callers,
    habits::{self, Habit},
    scene::Scene,
};
use crate::tests::Gateway;

/// Runs the check with a new relay for each habit, and names all habits with which it fails.
async fn check_each(habits: Vec<Habit>, check: impl AsyncFn(&Scene)) {
    let gateway = Rc::new(Gateway::start().await);
    let mut failed = Vec::new();
    for habit in habits {
        let scene = Scene::at(gateway.clone(), habit);
        if AssertUnwindSafe(check(&scene)).catch_unwind().await.is_err() {
            eprintln!("the failure above is with: {}", scene.habit.name);
            failed.push(scene.habit.name);
        }
        gateway.apply(&[]).await;
    }
    assert!(failed.is_empty(), "failed with {failed:#?}");
}

#[tokio::test(start_paused = true)]
async fn stream_down() {
    check_each(habits::for_reading(), callers::stream_down).await;
}

#[tokio::test(start_paused = true)]
async fn stream_up() {
    check_each(habits::for_sending(), callers::stream_up).await;
}

#[tokio::test(start_paused = true)]
async fn stream_with_context() {
    check_each(habits::for_reading(), callers::stream_with_context).await;
}

#[tokio::test(start_paused = true)]
async fn timeline() {
    check_each(habits::for_reading(), callers::timeline).await;
}

#[tokio::test(start_paused = true)]
async fn sync_down() {
    check_each(habits::for_reading(), callers::sync_down).await;
}

#[tokio::test(start_paused = true)]
async fn sync_up() {
    check_each(habits::all(), callers::sync_up).await;
}

#[tokio::test(start_paused = true)]
async fn outbox_delivery() {
    check_each(habits::for_sending(), callers::outbox_delivery).await;
}

#[tokio::test(start_paused = true)]
async fn outbox_lookup() {
    check_each(habits::for_reading(), callers::outbox_lookup).await;
}

#[tokio::test(start_paused = true)]
async fn all_callers_together() {
    let mut habits = habits::all();
    // Idle streams make a day of paused time cost many seconds.
    for outage in habits.iter_mut().flat_map(|habit| &mut habit.script.habits.outages) {
        outage.duration = outage.duration.min(10 * MINUTE);
    }
    check_each(habits, async |scene: &Scene| {
        tokio::join!(
            Box::pin(callers::stream_down(scene)),
            Box::pin(callers::stream_up(scene)),
            Box::pin(callers::stream_with_context(scene)),
            Box::pin(callers::timeline(scene)),
            Box::pin(callers::sync_down(scene)),
            Box::pin(callers::sync_up(scene)),
            Box::pin(callers::outbox_delivery(scene)),
            Box::pin(callers::outbox_lookup(scene)),
        );
        let was_disturbed = scene.relay.counts().disturbances > 0;
        assert_eq!(
            was_disturbed,
            scene.habit.name != Habit::none().name,
            "the habit had no effect"
        );
    })
    .await;
}
