//! Chooses the range and the ticks of an axis.

use crate::with_commas;

const MAX_INTERVALS: f64 = 6.0;

/// The way in which an axis maps values to positions.
#[derive(Clone, Default, PartialEq, Debug)]
pub enum Axis {
    /// Linear from zero.
    #[default]
    Linear,
    /// Logarithmic. Points whose value is not positive are left out.
    Log,
    /// Named, evenly spaced positions for the values 0, 1, 2 and so on.
    Categories(Vec<String>),
}

impl Axis {
    pub(super) fn position(&self, value: f64) -> f64 {
        if *self == Self::Log { value.log10() } else { value }
    }

    /// Returns a range that includes `positions`, and its labelled ticks.
    pub(super) fn layout(&self, positions: impl Iterator<Item = f64> + Clone) -> ((f64, f64), Vec<(f64, String)>) {
        let highest = positions.clone().reduce(f64::max);
        match self {
            Self::Categories(names) => {
                ((-0.5, names.len().max(1) as f64 - 0.5), (0..).map(f64::from).zip(names.iter().cloned()).collect())
            }
            Self::Log => {
                let first = positions.reduce(f64::min).unwrap_or(0.0).floor() as i32;
                let last = (highest.unwrap_or(0.0).ceil() as i32).max(first + 1);
                let label = |power| if power < -3 { format!("1e{power}") } else { label(10_f64.powi(power)) };
                ((first.into(), last.into()), (first..=last).map(|power| (power.into(), label(power))).collect())
            }
            Self::Linear => {
                let highest = highest.filter(|highest| *highest > 0.0).unwrap_or(1.0);
                let unit = 10_f64.powf((highest / MAX_INTERVALS).log10().floor());
                let factor = [1.0, 2.0, 5.0].into_iter().find(|factor| factor * unit * MAX_INTERVALS >= highest);
                let step = factor.unwrap_or(10.0) * unit;
                let count = (highest / step).ceil();
                let ticks = (0..=count as u32).map(|index| f64::from(index) * step);
                ((0.0, count * step), ticks.map(|at| (at, label(at))).collect())
            }
        }
    }
}

fn label(value: f64) -> String {
    if value >= 1_000.0 { with_commas(value) } else { ((value * 1e9).round() / 1e9).to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_are_round_and_cover_the_values() {
        let labels = |axis: Axis, values: &[f64]| {
            let (_, ticks) = axis.layout(values.iter().map(|value| axis.position(*value)));
            ticks.into_iter().map(|(_, label)| label).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(labels(Axis::Linear, &[0.31]), "0 0.1 0.2 0.3 0.4");
        assert_eq!(labels(Axis::Linear, &[3.0, 14_000.0]), "0 5,000 10,000 15,000");
        assert_eq!(labels(Axis::Linear, &[0.0]), "0 0.2 0.4 0.6 0.8 1");
        assert_eq!(labels(Axis::Log, &[0.0002, 0.02]), "1e-4 0.001 0.01 0.1");
        assert_eq!(labels(Axis::Log, &[]), "1 10");
    }
}
