//! Replaces the parts of `meridian_config` that the included files use.

#[derive(Debug, Clone, Copy)]
pub(crate) struct Value<T>(pub(crate) T);

impl<T> Value<T> {
    pub(crate) fn get(self) -> T {
        self.0
    }
}

pub(crate) mod control {
    pub(crate) mod steering {
        pub(crate) struct Dns {
            pub(crate) zone: String,
            pub(crate) server: String,
            pub(crate) other_servers: Vec<String>,
            pub(crate) ttl: crate::config::Value<std::time::Duration>,
            pub(crate) answers: crate::config::Value<u32>,
        }
    }
}
