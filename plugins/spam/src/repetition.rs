//! The ways in which a text is repeated. Equal words alone are coincidence. It takes one destination that many
//! keys advertise, or one key that writes the same to many people.

use crate::{fingerprint::distinct, post::Post};

/// The copies of a wave that count.
pub const MAX_COPIES: u8 = 16;
/// Copies count together if their `created_at` differs by at most this many seconds.
pub const WINDOW_S: u32 = 86_400;
const MIN_ROTATED_COPIES: usize = 4;
/// With fewer copies, no rule gives enough points to look at earlier ones again.
const MIN_NOTABLE_COPIES: u8 = 3;

/// Counts among the copies of one post, itself included.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Repetition {
    pub keys: u8,
    /// Those with the post's destination, and their keys.
    pub copies_with_destination: u8,
    pub keys_with_destination: u8,
    /// Those of the post's author, and the people that they go to.
    pub own_copies: u8,
    pub own_addressees: u8,
}

impl Repetition {
    pub const BYTES: usize = 5;

    pub fn of(post: &Post, copies: &[Post]) -> Self {
        let near =
            copies.iter().filter(|copy| copy.created_at.abs_diff(post.created_at) <= WINDOW_S);
        let count =
            |destination| near.clone().filter(|copy| copy.destination == destination).count();
        // A wave may rotate a few links. With an app's caption, everyone has another one.
        let is_rotated =
            |copy: &Post| copy.destination != 0 && count(copy.destination) >= MIN_ROTATED_COPIES;
        let with_destination = near.clone().filter(|copy| !post.joins_wish(copy)).filter(|copy| {
            post.destination != 0 && copy.destination == post.destination
                || count(post.destination) > 1 && is_rotated(copy)
        });
        let own = near.clone().filter(|copy| copy.author == post.author);
        let addressees = own.clone().map(|copy| copy.addressee).filter(|addressee| *addressee != 0);
        Self {
            keys: distinct(near.clone().map(|copy| copy.author)).len() as u8,
            copies_with_destination: with_destination.clone().count() as u8,
            keys_with_destination: distinct(with_destination.map(|copy| copy.author)).len() as u8,
            own_copies: own.count() as u8,
            own_addressees: distinct(addressees).len() as u8,
        }
    }

    pub fn is_notable(self) -> bool {
        self.keys.max(self.own_copies) >= MIN_NOTABLE_COPIES
    }

    /// The higher of each count.
    pub fn max(self, other: Self) -> Self {
        let other = other.encode();
        Self::decode(std::array::from_fn(|index| self.encode()[index].max(other[index])))
    }

    pub fn encode(self) -> [u8; Self::BYTES] {
        [
            self.keys,
            self.copies_with_destination,
            self.keys_with_destination,
            self.own_copies,
            self.own_addressees,
        ]
    }

    pub fn decode(bytes: [u8; Self::BYTES]) -> Self {
        let [keys, copies_with_destination, keys_with_destination, own_copies, own_addressees] =
            bytes;
        Self { keys, copies_with_destination, keys_with_destination, own_copies, own_addressees }
    }
}
