//! A replica whose configuration may change while it runs.

use std::sync::Arc;

use meridian_config::control::Control;
use meridian_control_front::steering::settings::SteeringSettings;
use meridian_control_node::reload::Reloads;
use meridian_control_node::tokens::Tokens;

use crate::context::Context;
use crate::error::RunError;
use crate::replica::Bound;

impl Bound {
    /// `reloads` changes the configuration from now on.
    #[must_use]
    pub fn reloaded_by(self, reloads: Arc<Reloads<Control>>) -> Self {
        let context = Arc::downgrade(&self.context);
        reloads.taken_by(move |config| {
            let context = context.upgrade().ok_or("the replica has stopped")?;
            take(&context, config).map_err(|error| error.to_string())
        });
        let _only_once = self.context.reloads.set(reloads);
        self
    }
}

fn take(context: &Context, config: &Control) -> Result<(), RunError> {
    let tokens = Tokens::read_distinct(&config.token)?;
    let steering = SteeringSettings::of_replica(config)?;
    context.tokens.replace(tokens);
    context.steering.store(Arc::new(steering));
    Ok(())
}
