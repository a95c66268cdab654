//! Scales of a plot's axes.

/// The scale of an axis.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Scale {
    /// Linear, from 0 to this value.
    Linear(f64),
    /// Logarithmic, between these two powers of ten.
    Log10(i32, i32),
    /// Logarithmic, between these two powers of four; used for memory sizes.
    Log4(f64, f64),
}

impl Scale {
    /// A linear scale for counts.
    pub fn linear(values: impl Iterator<Item = f64>) -> Self {
        Self::Linear(round_up(values.fold(1.0, f64::max)))
    }

    /// A logarithmic scale for times in milliseconds, which differ by orders of magnitude.
    pub fn log10(values: impl Iterator<Item = f64>) -> Self {
        let (from, to) = exponent_range(values);
        Self::Log10(from.max(-3), to)
    }

    /// A logarithmic scale for memory sizes. Spans exactly the values, unless it must be widened to
    /// include two grid lines.
    pub fn log4(values: impl Iterator<Item = f64>) -> Self {
        let exponents = values.filter(|value| *value > 0.0).map(|value| value.log2() / 2.0);
        let (from, to) = exponents
            .fold((f64::MAX, 1.0_f64), |(from, to), value| (from.min(value), to.max(value)));
        let from = from.min(to);
        if to.floor() > from.ceil() {
            return Self::Log4(from, to);
        }
        Self::Log4(from.floor().min(to.ceil() - 1.0), to.ceil())
    }

    /// The position of `value`, from 0 to 1.
    pub fn position(self, value: f64) -> f64 {
        let between = |base: f64, from: f64, to: f64| {
            ((value.max(f64::MIN_POSITIVE).log(base) - from) / (to - from)).clamp(0.0, 1.0)
        };
        match self {
            Self::Linear(top) => (value / top).clamp(0.0, 1.0),
            Self::Log10(from, to) => between(10.0, f64::from(from), f64::from(to)),
            Self::Log4(from, to) => between(4.0, from, to),
        }
    }

    /// The values with grid lines.
    pub fn ticks(self) -> Vec<f64> {
        match self {
            Self::Linear(top) => {
                let step = tick_step(top);
                (0_u8..=10)
                    .map(|tick| f64::from(tick) * step)
                    .take_while(|tick| *tick <= top * 1.000_001)
                    .collect()
            }
            Self::Log10(from, to) => (from..=to).map(|power| 10_f64.powi(power)).collect(),
            Self::Log4(from, to) => {
                let powers = (0_u8..32).map(f64::from);
                powers
                    .filter(|tick| (from..=to).contains(tick))
                    .map(|tick| 4_f64.powf(tick))
                    .collect()
            }
        }
    }
}

/// Formats a tick value, without floating-point noise.
pub fn format_number(value: f64) -> String {
    ((value * 1e6).round() / 1e6).to_string()
}

/// The range of powers of ten that covers all positive values, and at least 1 to 10.
#[expect(clippy::cast_possible_truncation, reason = "logarithms are far within an i32")]
fn exponent_range(values: impl Iterator<Item = f64>) -> (i32, i32) {
    let values = values.filter(|value| *value > 0.0);
    let (min, max) = values.fold((1.0, 10.0), |(min, max), value| (value.min(min), value.max(max)));
    (f64::log10(min).floor() as i32, f64::log10(max).ceil() as i32)
}

/// A round step that fits two to five times into `top`; an integer unless `top` is below 1.
fn tick_step(top: f64) -> f64 {
    let min = top / 5.0;
    let unit = 10_f64.powf((top / 5.0).log10().floor());
    let round = [1.0, 2.0, 5.0].map(|digit| digit * unit);
    let step = round.into_iter().find(|step| *step >= min).unwrap_or(unit * 10.0);
    if top >= 1.0 { step.max(1.0) } else { step }
}

/// Rounds up to one significant digit, for the top of a scale.
fn round_up(value: f64) -> f64 {
    let unit = 10_f64.powf(value.log10().floor());
    (value / unit).ceil() * unit
}

#[cfg(test)]
mod tests {
    use super::{Scale, format_number, round_up};

    #[test]
    fn logarithmic_scales_include_all_values() {
        let scale = Scale::log10([0.0, 0.4, 31.0].into_iter());
        assert_eq!(scale, Scale::Log10(-1, 2));
        assert_eq!(scale.ticks(), [0.1, 1.0, 10.0, 100.0]);
        for (value, want) in [(0.0, 0.0), (0.1, 0.0), (10.0, 2.0 / 3.0), (100.0, 1.0)] {
            assert!((scale.position(value) - want).abs() < 1e-9, "{value}");
        }
        assert_eq!(Scale::log10([0.0].into_iter()), Scale::Log10(0, 1), "nothing was seen");
    }

    #[test]
    fn scales_for_memory_end_with_it_or_at_the_next_grid_lines() {
        let rows = [
            (&[1_500.0, 70_000.0][..], "4096 16384 65536", 0.0),
            (&[1_024.0], "256 1024", 1.0),
            (&[5_000.0, 6_000.0], "4096 16384", 0.14),
            (&[], "1 4", 0.0),
        ];
        for (values, grid, first) in rows {
            let scale = Scale::log4(values.iter().copied());
            let numbers: Vec<String> = scale.ticks().into_iter().map(format_number).collect();
            assert_eq!(numbers.join(" "), grid, "{values:?}");
            let share = values.first().map_or(0.0, |value| scale.position(*value));
            assert!((share - first).abs() < 0.01, "{values:?} {share}");
        }
    }

    #[test]
    fn linear_scales_have_round_numbers() {
        let rows = [
            (100.0, "0 20 40 60 80 100"),
            (63.4, "0 20 40 60"),
            (12.0, "0 5 10"),
            (1.0, "0 1"),
            (0.6, "0 0.2 0.4 0.6"),
        ];
        for (top, want) in rows {
            let numbers: Vec<String> =
                Scale::Linear(top).ticks().into_iter().map(format_number).collect();
            assert_eq!(numbers.join(" "), want);
        }
    }

    #[test]
    fn scales_end_at_a_round_number() {
        let rows = [(1.0, 1.0), (7.2, 8.0), (131.0, 200.0), (2_000.0, 2_000.0), (0.03, 0.03)];
        for (value, want) in rows {
            assert!((round_up(value) - want).abs() < 1e-9 * want.max(1.0), "{value}");
        }
    }
}
