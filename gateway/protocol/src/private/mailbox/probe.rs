//! A box with random keys, which tests whether a relay takes mail and returns it.

use zeroize::Zeroizing;

use super::keys::{BoxKeys, MAX_SLOT_BYTES, slots_filter};
use crate::{Event, Filter, private::epochs::StepContext};

pub struct Probe {
    /// As large as the largest slot.
    pub event: Event,
    pub filter: Filter,
    /// Replaces the event after the test.
    pub blank: Event,
}

impl Probe {
    pub fn new(context: &mut StepContext<'_>) -> Self {
        let signing = (context.random)();
        let keys = BoxKeys::new(&signing, Zeroizing::new((context.random)()));
        let event = keys.seal(0, Some(&[0; MAX_SLOT_BYTES]), 0, context);
        let blank = keys.seal(0, None, event.created_at, context);
        Self { event, filter: slots_filter(vec![keys.author()], &[0]), blank }
    }
}
