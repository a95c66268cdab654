//! The state of the console, which all requests share.

use std::sync::Arc;

use meridian_report::problems::ProblemSource;
use meridian_report::series::SeriesSource;

use crate::access::AccessControl;
use crate::assets::Assets;
use crate::event_feed::EventFeed;
use crate::events::EventSource;
use crate::lab::Lab;
use crate::load_tests::LoadTests;
use crate::nodes::Nodes;
use crate::sites::trials::Trials;
use crate::subscriptions::Subscriptions;

#[derive(Debug)]
pub(crate) struct Console {
    pub(crate) access: AccessControl,
    pub(crate) assets: Assets,
    pub(crate) nodes: Arc<Nodes>,
    pub(crate) feed: Arc<EventFeed>,
    pub(crate) subscriptions: Arc<Subscriptions>,
    pub(crate) loads: Arc<LoadTests>,
    pub(crate) trials: Trials,
    pub(crate) lab: Arc<Lab>,
    pub(crate) problems: ProblemSource,
    pub(crate) series: SeriesSource,
    pub(crate) events: EventSource,
}
