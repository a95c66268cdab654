//! Reloads the configuration of a running replica.

use std::sync::Arc;

use meridian_config::control::Control;
use meridian_control_node::reload::Reloader;
use meridian_control_node::tokens::Tokens;
use meridian_control_replication::error::RunError;
use meridian_control_steering::settings::SteeringSettings;

use crate::context::Context;
use crate::replica::BoundReplica;

impl BoundReplica {
    /// Applies configuration changes from `reloads` from now on.
    #[must_use]
    pub fn with_reloads(self, reloads: Arc<Reloader<Control>>) -> Self {
        let context = Arc::downgrade(&self.context);
        reloads.set_handler(move |config| {
            let context = context.upgrade().ok_or("the replica has stopped")?;
            apply_config(&context, config).map_err(|error| error.to_string())
        });
        let _only_once = self.context.reloads.set(reloads);
        self
    }
}

fn apply_config(context: &Context, config: &Control) -> Result<(), RunError> {
    let tokens = Tokens::read_distinct(&config.token)?;
    let steering = SteeringSettings::for_replica(config)?;
    context.tokens.replace(tokens);
    context.steering.store(Arc::new(steering));
    Ok(())
}
