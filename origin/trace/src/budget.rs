//! Limits the memory of a caller that keeps something for each distinct URL of a trace.

use meridian_config::units::ByteSize;

/// The entry of an object in a hash table, which briefly exists twice while that table grows.
const ENTRY_SIZE: u64 = 192;

/// The memory that the objects of one trace may take.
#[derive(Debug)]
pub struct ObjectBudget {
    limit: u64,
    used: u64,
}

impl ObjectBudget {
    /// Half of the `memory` of this process.
    pub fn new(memory: u64) -> Self {
        Self { limit: memory / 2, used: 0 }
    }

    /// Counts a new object, for which the caller keeps `text_size` bytes of its URL.
    ///
    /// # Errors
    /// The rule, if it does not fit.
    pub fn add_object(&mut self, text_size: usize) -> Result<(), String> {
        self.used += ENTRY_SIZE + text_size as u64;
        if self.used <= self.limit {
            return Ok(());
        }
        Err(format!(
            "the distinct URLs of a trace must take at most {}, half of the memory: use a part of \
             it, or `meridian load plan`, which takes a sample",
            ByteSize::mib(self.limit >> 20)
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::ObjectBudget;

    #[test]
    fn many_urls_and_long_ones_exhaust_half_of_the_memory() {
        let count_fitting = |text_size| {
            let mut budget = ObjectBudget::new(2 << 20);
            (0..1 << 20).take_while(|_| budget.add_object(text_size).is_ok()).count()
        };
        assert_eq!([count_fitting(64), count_fitting(65_000)], [4_096, 16]);
    }
}
