//! Single histories, with the members and relays of the simulator.

mod consent;
mod delivery;
mod news;
mod readable;
mod removal;

use super::simulator::world::World;

/// Lets these gateways visit one after the other.
fn visits(world: &mut World, order: &[usize]) {
    for at in order {
        world.visit(*at);
    }
}
