//! Encodes the state in two parts: one for the database, and one for the secret store.
//!
//! Two places cannot be written at once. So the secrets of both the old and the new state are saved first
//! ([`Epochs::secret_state_over`]), then the database, and then the secrets of the new state alone. After a
//! crash, the state in the database always has its secret. Unused secrets are dropped at the next start.

use std::collections::{BTreeMap, BTreeSet};

use ed25519_dalek::SigningKey;
use zeroize::{Zeroize, Zeroizing};

use super::{
    ActiveEpoch, Chain, EpochId, Epochs, MAX_HELD,
    admin::{AdminAction, AdminActionKind},
    epoch_id,
    exclusions::{self, Exclusion},
    members::Source,
};
use crate::private::{
    MAX_MEMBERS, Malformed, MemberId, Topic,
    admission::Admission,
    bytes::{Reader, write_count, write_name},
    derive::{EpochSecret, TopicKey, commitment},
    message::{MAX_CHAIN, read_admissions, read_optional, write_admissions, write_optional},
    roster::{Header, MAX_GRACE, RosterHash, UnverifiedRoster, Uses},
};

const VERSION: u8 = 1;
/// The open part with exclusions.
const OPEN_VERSION: u8 = 2;
/// The open part that ends with an earlier chain.
const OPEN_VERSION_WITH_EARLIER_CHAIN: u8 = 3;

/// The longest secret part, in bytes. It fits into one entry of every keyring.
pub const MAX_SECRET_BYTES: usize = 2 + 32 + 32 + 1 + MAX_HELD * (8 + 32 + 9);

impl Epochs {
    /// Returns the part for the database: rosters, admissions and public keys.
    pub fn open_state(&self) -> Vec<u8> {
        let version = match self.newer_chain {
            Some(_) => OPEN_VERSION_WITH_EARLIER_CHAIN,
            None => OPEN_VERSION,
        };
        let mut out = vec![version];
        out.extend_from_slice(&self.topic.admin);
        write_name(&self.topic.name, &mut out);
        out.push(self.is_unconfirmed.into());
        self.write_exclusions(&mut out);
        write_optional(self.admission.as_ref(), &mut out);
        out.push(u8::from(self.chain.is_some()));
        if let Some(chain) = &self.chain {
            write_chain(chain, &mut out);
        }
        let admissions: Vec<_> = self.admissions.values().copied().collect();
        write_admissions(&admissions, &mut out);
        write_count(self.pending_actions.len(), &mut out);
        self.pending_actions.iter().for_each(|action| action.write(&mut out));
        if let Some(chain) = &self.newer_chain {
            write_chain(chain, &mut out);
        }
        out
    }

    /// Returns the topic of a saved [`Self::open_state`].
    ///
    /// # Errors
    /// If the state is damaged.
    pub fn topic_of(open: &[u8]) -> Result<Topic, Malformed> {
        Ok(read_start(&mut Reader::new(open))?.0)
    }

    /// Adds the exclusions in a saved [`Self::open_state`] of this topic, also that of another gateway.
    pub fn add_exclusions_of(&mut self, open: &[u8]) {
        if let Ok((topic, _, exclusions)) = read_start(&mut Reader::new(open))
            && topic == self.topic
        {
            self.exclusions.extend(exclusions);
            self.trim_exclusions();
        }
    }

    /// Adds what a saved [`Self::open_state`] of this topic knows: its exclusions, and its rosters if they are newer.
    /// Until this gateway is admitted, it also takes over the pause after a restore.
    pub fn remember_state(&mut self, open: &[u8]) {
        self.add_exclusions_of(open);
        let Ok(saved) = OpenState::read(open) else { return };
        if saved.topic != self.topic {
            return;
        }
        self.is_unconfirmed |= saved.is_unconfirmed && self.chain.is_none();
        for chain in saved.chain.into_iter().chain(saved.newer_chain) {
            self.remember_chain(chain);
        }
    }

    /// Returns the members in a saved [`Self::open_state`], without the disputed ones.
    ///
    /// # Errors
    /// If the state is damaged.
    pub fn members_of(open: &[u8]) -> Result<BTreeSet<MemberId>, Malformed> {
        let OpenState { chain, admissions, exclusions, .. } = OpenState::read(open)?;
        let Some(chain) = chain else { return Ok(BTreeSet::new()) };
        let mut members = BTreeSet::from_iter(chain.head().body().members.keys().copied());
        members.extend(admissions.iter().map(|admission| admission.member));
        members.retain(|id| exclusions.get(id).is_none_or(|known| known.is_on(&chain)));
        Ok(members)
    }

    /// Returns the part for the secret store: at most [`MAX_SECRET_BYTES`].
    pub fn secret_state(&self) -> Zeroizing<Vec<u8>> {
        self.write_secrets(&self.active)
    }

    /// Returns the secrets to store while the database may have either this state or the one `before` it. The
    /// limit of [`Self::secret_state`] applies as well.
    pub fn secret_state_over(&self, before: &Self) -> Zeroizing<Vec<u8>> {
        let mut active = self.active.clone();
        let newest = |epochs: &Self| {
            let newest = epochs.active.iter().find(|active| active.until.is_none());
            newest.map(|active| active.id)
        };
        let (own, earlier) = (newest(self), newest(before));
        for old in &before.active {
            if !active.iter().any(|active| active.id == old.id) {
                // Expired, unless the roster in the database turns out to need it.
                active.push(ActiveEpoch { until: old.until.or(Some(0)), ..old.clone() });
            }
        }
        while active.len() > MAX_HELD {
            let spare = |active: &ActiveEpoch| Some(active.id) != own && Some(active.id) != earlier;
            let spare = (0..active.len()).filter(|at| active.get(*at).is_some_and(spare));
            let first = spare.min_by_key(|at| active.get(*at).and_then(|active| active.until));
            let Some(first) = first else { break };
            active.remove(first);
        }
        self.write_secrets(&active)
    }

    fn write_secrets(&self, active: &[ActiveEpoch]) -> Zeroizing<Vec<u8>> {
        let mut out = Zeroizing::new(Vec::with_capacity(MAX_SECRET_BYTES));
        out.push(VERSION);
        out.extend_from_slice(self.topic_key.expose());
        out.push(u8::from(self.admin.is_some()));
        if let Some(admin) = &self.admin {
            out.extend_from_slice(admin.as_bytes());
        }
        out.push(active.len() as u8);
        for active in active {
            out.extend_from_slice(&active.id.number.to_be_bytes());
            out.extend_from_slice(active.secret.expose());
            out.push(u8::from(active.until.is_some()));
            if let Some(until) = active.until {
                out.extend_from_slice(&until.to_be_bytes());
            }
        }
        out
    }

    /// Whether a saved [`Self::secret_state`] contains the admin's key, or might contain it because it is
    /// damaged.
    pub fn may_have_admin_key(secret: &[u8]) -> bool {
        // Version, topic key, flag.
        !matches!((secret.first(), secret.get(33)), (Some(&VERSION), Some(0)))
    }

    /// Restores a saved state. Verifies the signatures again, because a database can be edited.
    ///
    /// # Errors
    /// If the parts are damaged or do not match.
    pub fn restore(me: MemberId, open: &[u8], secret: &[u8], now: u64) -> Result<Self, Malformed> {
        let OpenState {
            topic,
            is_unconfirmed,
            exclusions,
            admission,
            chain,
            admissions,
            pending_actions,
            newer_chain,
        } = OpenState::read(open)?;
        if admission.is_some_and(|one| one.member != me || !one.is_valid(&topic)) {
            return Err(Malformed);
        }
        let (topic_key, admin, active) = read_secrets(&topic, secret)?;
        let mut epochs = Self {
            me,
            topic,
            topic_key,
            admin,
            chain,
            newer_chain,
            admission,
            active,
            admissions: BTreeMap::new(),
            exclusions,
            is_unconfirmed,
            pending_actions,
        };
        epochs.settle_active(now)?;
        for admission in admissions {
            epochs.admit(admission, Source::Member);
        }
        Ok(epochs)
    }

    /// Adapts the stored secrets to the newest roster.
    fn settle_active(&mut self, now: u64) -> Result<(), Malformed> {
        let Some(newest) = self.roster().map(epoch_id) else {
            // Not admitted yet: only the invite's secret counts. Others belong to an earlier or later state.
            self.active.retain(|active| active.until.is_none());
            return if self.active.len() == 1 { Ok(()) } else { Err(Malformed) };
        };
        for active in &mut self.active {
            if active.id == newest {
                active.until = None;
            } else if let Some(until) = &mut active.until {
                // The clock may have been set back by years meanwhile.
                *until = (*until).min(now.saturating_add(MAX_GRACE.into()));
            }
        }
        self.active.retain(|active| active.id == newest || active.until.is_some());
        self.active.sort_by_key(|active| active.until.unwrap_or(u64::MAX));
        if self.active.iter().any(|active| active.id == newest) { Ok(()) } else { Err(Malformed) }
    }
}

/// A decoded [`Epochs::open_state`].
struct OpenState {
    topic: Topic,
    is_unconfirmed: bool,
    exclusions: BTreeMap<MemberId, Exclusion>,
    admission: Option<Admission>,
    chain: Option<Chain>,
    admissions: Vec<Admission>,
    pending_actions: Vec<AdminAction>,
    newer_chain: Option<Chain>,
}

impl OpenState {
    fn read(open: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(open);
        let (topic, is_unconfirmed, exclusions) = read_start(&mut reader)?;
        let admission = read_optional(&mut reader)?;
        let chain = if reader.flag()? { Some(read_chain(&topic, &mut reader)?) } else { None };
        let admissions = read_admissions(&mut reader)?;
        let count = usize::from(reader.u16()?);
        let pending_actions =
            (0..count).map(|_| AdminAction::read(&mut reader)).collect::<Result<_, _>>()?;
        let newer_chain = match open.first() {
            Some(&OPEN_VERSION_WITH_EARLIER_CHAIN) => Some(read_chain(&topic, &mut reader)?),
            _ => None,
        };
        reader.end()?;
        Ok(Self {
            topic,
            is_unconfirmed,
            exclusions,
            admission,
            chain,
            admissions,
            pending_actions,
            newer_chain,
        })
    }
}

fn read_start(
    reader: &mut Reader<'_>,
) -> Result<(Topic, bool, BTreeMap<MemberId, Exclusion>), Malformed> {
    match (reader.u8()?, Topic { admin: reader.array()?, name: reader.name()? }) {
        (VERSION, topic) => Ok((topic, false, BTreeMap::new())),
        (OPEN_VERSION | OPEN_VERSION_WITH_EARLIER_CHAIN, topic) => {
            Ok((topic, reader.flag()?, exclusions::read(reader)?))
        }
        _ => Err(Malformed),
    }
}

fn write_chain(chain: &Chain, out: &mut Vec<u8>) {
    let headers = chain.whole();
    write_count(headers.len(), out);
    headers.iter().for_each(|header| header.write(out));
    chain.head().unverified().write(out);
}

fn read_chain(topic: &Topic, reader: &mut Reader<'_>) -> Result<Chain, Malformed> {
    let count = reader.count(MAX_CHAIN)?;
    let headers: Vec<_> = (0..count).map(|_| Header::read(reader)).collect::<Result<_, _>>()?;
    let head = UnverifiedRoster::read(reader)?.verify(topic)?;
    Chain::new(topic, &headers, head)
}

type Secrets = (TopicKey, Option<SigningKey>, Vec<ActiveEpoch>);

fn read_secrets(topic: &Topic, bytes: &[u8]) -> Result<Secrets, Malformed> {
    let mut reader = Reader::new(bytes);
    if reader.u8()? != VERSION {
        return Err(Malformed);
    }
    let topic_key = TopicKey::new(reader.array()?);
    let admin = if reader.flag()? {
        let mut seed: [u8; 32] = reader.array()?;
        let key = SigningKey::from_bytes(&seed);
        seed.zeroize();
        if key.verifying_key().to_bytes() != topic.admin {
            return Err(Malformed);
        }
        Some(key)
    } else {
        None
    };
    let count = usize::from(reader.u8()?);
    if count > MAX_HELD {
        return Err(Malformed);
    }
    let mut active = Vec::with_capacity(count);
    for _ in 0..count {
        let number = reader.u64()?;
        let secret = EpochSecret::new(reader.array()?);
        let until = if reader.flag()? { Some(reader.u64()?) } else { None };
        let id = EpochId { number, commitment: commitment(topic, number, &secret) };
        active.push(ActiveEpoch { id, secret, until });
    }
    reader.end()?;
    Ok((topic_key, admin, active))
}

impl AdminAction {
    fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.roster.0);
        out.extend_from_slice(&self.made_at.to_be_bytes());
        match &self.what {
            AdminActionKind::LeftOut(members) => {
                out.push(1);
                write_count(members.len(), out);
                members.iter().for_each(|member| out.extend_from_slice(&member.0));
            }
            AdminActionKind::Invited(key, uses) => {
                out.push(if *uses == Uses::Once { 2 } else { 3 });
                out.extend_from_slice(key);
            }
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let roster = RosterHash(reader.array()?);
        let made_at = reader.u64()?;
        let what = match reader.u8()? {
            1 => {
                let count = reader.count(MAX_MEMBERS)?;
                let members = (0..count).map(|_| reader.array().map(MemberId));
                AdminActionKind::LeftOut(members.collect::<Result<_, _>>()?)
            }
            2 => AdminActionKind::Invited(reader.array()?, Uses::Once),
            3 => AdminActionKind::Invited(reader.array()?, Uses::Many),
            _ => return Err(Malformed),
        };
        Ok(Self { roster, made_at, what })
    }
}
