//! Sends keep-alive frames while a fetch is running.

use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// Interval between keep-alive frames.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);

/// Runs a fetch to its end, and sends keep-alive frames meanwhile. The fetch never waits for them, so that a
/// peer that does not read cannot block claimed ids. A frame is always written completely.
///
/// # Errors
/// The first error of the fetch or the frames.
pub async fn with_keep_alive<S, T, E>(
    pull: impl Future<Output = Result<T, E>>,
    stream: &mut S,
    mut send_frame: impl for<'a> FnMut(&'a mut S) -> BoxFuture<'a, Result<(), E>>,
) -> Result<T, E> {
    let over = CancellationToken::new();
    let pulling = async {
        let pulled = pull.await?;
        over.cancel();
        Ok(pulled)
    };
    let sending = async {
        while over.run_until_cancelled(sleep(KEEP_ALIVE_INTERVAL)).await.is_some() {
            send_frame(stream).await?;
        }
        Ok(())
    };
    let (pulled, ()) = tokio::try_join!(pulling, sending)?;
    Ok(pulled)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::FutureExt;
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_keep_alive_frame_does_not_delay_the_fetch() {
        let (begin, ended) = (Instant::now(), Cell::new(None));
        let pull = async {
            sleep(2 * KEEP_ALIVE_INTERVAL).await;
            ended.set(Some(begin.elapsed()));
            Ok::<_, ()>("pulled")
        };
        let mut sent = 0;
        fn slowly(sent: &mut usize) -> BoxFuture<'_, Result<(), ()>> {
            *sent += 1;
            sleep(6 * KEEP_ALIVE_INTERVAL).map(Ok).boxed()
        }
        assert_eq!(with_keep_alive(pull, &mut sent, slowly).await, Ok("pulled"));
        assert!(ended.get().unwrap() < 3 * KEEP_ALIVE_INTERVAL);
        assert_eq!(
            (sent, begin.elapsed() / 7 >= KEEP_ALIVE_INTERVAL),
            (1, true),
            "one whole frame"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn keep_alive_frames_repeat_until_the_fetch_or_the_connection_ends() {
        let pull = |parts: u32| {
            sleep(KEEP_ALIVE_INTERVAL * parts + KEEP_ALIVE_INTERVAL / 2).map(|()| Ok::<_, u32>(()))
        };
        fn send_frame(sent: &mut u32) -> BoxFuture<'_, Result<(), u32>> {
            *sent += 1;
            std::future::ready(if *sent > 3 { Err(*sent) } else { Ok(()) }).boxed()
        }
        let mut sent = 0;
        assert_eq!(with_keep_alive(pull(3), &mut sent, send_frame).await, Ok(()));
        assert_eq!(sent, 3);
        assert_eq!(with_keep_alive(pull(3), &mut sent, send_frame).await, Err(4));
        assert_eq!(
            with_keep_alive(std::future::ready(Err(9)), &mut sent, send_frame).await,
            Err::<(), _>(9)
        );
    }
}
