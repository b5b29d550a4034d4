//! The ways in which a text is repeated. Equal words alone are coincidence. It takes one destination that many
//! keys advertise, a destination that changes with each copy, or one key that writes the same to many people.

use crate::{fingerprint::distinct, post::Post};

/// The copies of a wave that count.
pub const MAX_COPIES: u8 = 16;
/// Copies count together if their `created_at` differs by at most this many seconds.
pub const WINDOW_S: u32 = 86_400;
const MIN_ROTATED_COPIES: usize = 4;
/// With fewer copies, no rule gives enough points to look at earlier ones again.
const MIN_NOTABLE_COPIES: u8 = 3;
/// An app's caption links to one site, and a few people may each link to their own. A wave links to more.
const MIN_DOMAINS: usize = 8;
const MIN_DOMAINS_OF_MANY_KEYS: usize = 10;
/// A count needs fewer bits than this. The others of the first byte hold the [`Variety`].
const COUNT_BITS: u8 = 6;

/// How much the destinations of the copies differ.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Variety {
    #[default]
    Usual,
    /// Links to many domains, or another subdomain, handle or number in every copy.
    High,
    /// Many keys, and as many domains.
    VeryHigh,
}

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
    pub variety: Variety,
}

impl Variety {
    fn of<'a>(post: &Post, copies: impl Iterator<Item = &'a Post> + Clone) -> Self {
        let count = |field: fn(&Post) -> u32| {
            let with_host = copies.clone().filter(|copy| copy.host != 0);
            distinct(with_host.map(field).filter(|value| *value != 0)).len()
        };
        let domains = count(|copy| copy.domain.into());

        if post.host == 0 {
            Self::Usual
        } else if domains.min(count(|copy| copy.author)) >= MIN_DOMAINS_OF_MANY_KEYS {
            Self::VeryHigh
        } else if domains >= MIN_DOMAINS
            || count(|copy| copy.host.into()) == usize::from(MAX_COPIES)
        {
            Self::High
        } else {
            Self::Usual
        }
    }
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
            variety: Variety::of(post, near.filter(|copy| !post.joins_wish(copy))),
        }
    }

    pub fn is_notable(self) -> bool {
        self.keys.max(self.own_copies) >= MIN_NOTABLE_COPIES
    }

    /// The higher of each count.
    pub fn max(self, other: Self) -> Self {
        Self {
            keys: self.keys.max(other.keys),
            copies_with_destination: self
                .copies_with_destination
                .max(other.copies_with_destination),
            keys_with_destination: self.keys_with_destination.max(other.keys_with_destination),
            own_copies: self.own_copies.max(other.own_copies),
            own_addressees: self.own_addressees.max(other.own_addressees),
            variety: self.variety.max(other.variety),
        }
    }

    pub fn encode(self) -> [u8; Self::BYTES] {
        [
            self.keys | (self.variety as u8) << COUNT_BITS,
            self.copies_with_destination,
            self.keys_with_destination,
            self.own_copies,
            self.own_addressees,
        ]
    }

    pub fn decode(bytes: [u8; Self::BYTES]) -> Self {
        let [first, copies_with_destination, keys_with_destination, own_copies, own_addressees] =
            bytes;
        let keys = first & ((1 << COUNT_BITS) - 1);
        let variety = match first >> COUNT_BITS {
            0 => Variety::Usual,
            1 => Variety::High,
            _ => Variety::VeryHigh,
        };
        Self {
            keys,
            copies_with_destination,
            keys_with_destination,
            own_copies,
            own_addressees,
            variety,
        }
    }
}
