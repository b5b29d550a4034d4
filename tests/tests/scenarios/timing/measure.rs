//! Tests the measurements that repeat the trials of `internet.rs`.

use crate::common::measure::measure;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, libtorrent and faketime"]
async fn speed_goal_measure_reports_topics_on_difficult_networks() {
    measure("topics meetings blocked restarts outages quiet idle", 10).await;
}
