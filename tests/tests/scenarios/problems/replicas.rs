//! The problems of replicas.

use nostr_gateway::pipeline::problems::ProblemCode;
use nostr_gateway_tests::GatewayBuilder;

use super::support::{Ended, listed, run};
use crate::GATEWAY;

pub async fn a_replica_is_made_equal_and_then_lost() -> [Ended; 3] {
    let mark = "[[private_topic]]\nname = 'replicas'\nreplicas = true";
    let start = async |name| GatewayBuilder::new(GATEWAY, name).table(mark).start().await;
    let (mut first, mut second) = (start("first").await, start("second").await);
    run(&first, "topic create replicas --private").await;
    let invite = run(&first, "topic invite replicas").await;
    run(&second, &format!("topic join {}", invite.trim())).await;

    run(&second, "topic join cats").await;
    let mut differing =
        listed(&first, ProblemCode::ReplicasDiffer, "replicas", "public topics").await;
    differing.run_command(&first).await;
    run(&first, "topic join cats").await;
    let differing = differing.ends(&first).await;

    second.interrupt().await;
    first.interrupt().await;
    let first = first.restart().await;
    let mut starting =
        listed(&first, ProblemCode::ReplicaCatchingUp, "replicas", "not reached").await;
    assert!(!starting.run_command(&first).await.contains("is in sync"));
    let starting = starting.ends_first(&first).await;

    let mut alone = listed(&first, ProblemCode::ReplicaAlone, "replicas", "only here").await;
    alone.run_command(&first).await;
    run(&first, &format!("topic remove replicas {}", second.endpoint)).await;
    [differing, starting, alone.ends(&first).await]
}
