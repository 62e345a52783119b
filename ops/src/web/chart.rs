//! Small charts, which templates draw as SVG: bars that stand side by side, each of several parts.

use serde::Serialize;

/// Width of a bar with the gap beside it, and height of the drawing, in its own units.
const BAR: usize = 10;
const HEIGHT: f64 = 1_000.0;
/// Minimum number of bars in a chart over time, so that a single one does not fill it.
const BARS_MIN: usize = 20;

/// Values of one colour, one for each bar.
pub struct Series {
    pub name: String,
    /// Class in the style sheet.
    pub class: String,
    pub values: Vec<f64>,
}

#[derive(Serialize)]
pub struct Part {
    pub name: String,
    pub class: String,
    #[serde(skip)]
    pub path: String,
}

#[derive(Serialize)]
pub struct Chart {
    /// What the chart shows, for screen readers.
    pub title: String,
    pub parts: Vec<Part>,
    #[serde(skip)]
    pub width: usize,
    /// The value at its upper edge.
    pub most: String,
    /// The value at half its height.
    #[serde(skip)]
    pub half: String,
    /// What its left and right edges stand for.
    pub from: String,
    pub to: String,
}

impl Chart {
    /// The first series is at the bottom.
    pub fn new(title: String, series: Vec<Series>, (from, to): (String, String)) -> Chart {
        let bars = series.iter().map(|series| series.values.len()).max().unwrap_or(0);
        let mut sums = vec![0.0; bars];
        for (sum, value) in series.iter().flat_map(|series| series.values.iter().enumerate()) {
            sums[sum] += value;
        }
        let most = round_up(sums.iter().copied().fold(0.0, f64::max));
        let mut below = vec![0.0; bars];
        let parts = series.into_iter().map(|Series { name, class, values }| {
            let bars = values.iter().enumerate().filter(|(_, value)| **value > 0.0);
            let path = bars.map(|(at, value)| {
                let height = value / most * HEIGHT;
                below[at] += height;
                let (x, top, width) = (at * BAR, HEIGHT - below[at], BAR - 1);
                format!("M{x} {top:.0}h{width}v{height:.0}h-{width}z")
            });
            Part { path: path.collect(), name, class }
        });
        Chart {
            title,
            parts: parts.collect(),
            width: (bars * BAR).max(1),
            most: short(most),
            half: short(most / 2.0),
            from,
            to,
        }
    }

    /// A bar for each of these times. Those before the first value are left out, so that a young cluster fills the chart.
    pub fn over_time(title: String, mut series: Vec<Series>, times: &[String], to: String) -> Chart {
        let first = series.iter().filter_map(|series| series.values.iter().position(|value| *value > 0.0)).min();
        let first = first.unwrap_or(0).min(times.len().saturating_sub(BARS_MIN));
        series.iter_mut().for_each(|series| drop(series.values.drain(..first)));
        Chart::new(title, series, (times.get(first).cloned().unwrap_or_default(), to))
    }

    /// How often values of each size occur.
    pub fn of_sizes(title: String, class: &str, values: &[u64], text: fn(u64) -> String) -> Option<Chart> {
        const BARS: usize = 30;
        let most = *values.iter().max().filter(|most| **most > 0)?;
        let mut counts = vec![0.0; BARS];
        values.iter().for_each(|value| counts[(value * BARS as u64 / (most + 1)) as usize] += 1.0);
        let series = Series { name: String::new(), class: class.to_owned(), values: counts };
        Some(Chart::new(title, vec![series], ("0".to_owned(), text(most))))
    }
}

/// The next round number whose half is round too.
fn round_up(value: f64) -> f64 {
    let power = 10_f64.powf(value.max(0.1).log10().floor());
    let steps = [1.0, 2.0, 4.0, 6.0, 8.0].map(|step| step * power);
    steps.into_iter().find(|step| *step >= value && *step != 1.0).unwrap_or(10.0 * power)
}

/// A number, rounded for a label.
pub fn short(value: f64) -> String {
    match value {
        0.0 => "0".to_owned(),
        1e9.. => format!("{:.1}G", value / 1e9),
        1e6..1e9 => format!("{:.1}M", value / 1e6),
        1e4..1e6 => format!("{:.0}k", value / 1e3),
        value if value < 0.1 => format!("{value:.2}"),
        value if value < 10.0 && value.fract() > 0.0 => format!("{value:.1}"),
        value => format!("{value:.0}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_stand_on_each_other() {
        let series = |class: &str, values: &[f64]| Series {
            name: class.to_owned(),
            class: class.to_owned(),
            values: values.to_vec(),
        };
        let edges = ("a".to_owned(), "b".to_owned());
        let chart = Chart::new("t".into(), vec![series("x", &[1.0, 0.0]), series("y", &[1.0, 4.0])], edges);
        assert_eq!((chart.width, chart.most.as_str()), (20, "4"));
        assert_eq!(chart.parts[0].path, "M0 750h9v250h-9z");
        assert_eq!(chart.parts[1].path, "M0 500h9v250h-9zM10 0h9v1000h-9z");
    }

    #[test]
    fn sizes_are_counted_up_to_the_largest() {
        let chart = Chart::of_sizes("t".into(), "x", &[0, 1, 9], |most| format!("{most} s")).unwrap();
        assert_eq!((chart.to.as_str(), chart.most.as_str()), ("9 s", "2"));
        assert!(Chart::of_sizes("t".into(), "x", &[0, 0], |most| most.to_string()).is_none());
    }

    #[test]
    fn a_chart_begins_shortly_before_the_first_value() {
        let times: Vec<String> = (0..24).map(|hour| hour.to_string()).collect();
        let values = (0..24).map(|hour| if hour == 23 { 130.0 } else { 0.0 }).collect();
        let series = Series { name: String::new(), class: String::new(), values };
        let chart = Chart::over_time("t".into(), vec![series], &times, "now".into());
        assert_eq!((&*chart.from, chart.width, &*chart.most, &*chart.half), ("4", 200, "200", "100"));
    }

    #[test]
    fn numbers_are_short() {
        let texts = [0.0, 0.25, 7.0, 9_999.0, 12_345.0, 2_500_000.0, 3e9].map(short);
        assert_eq!(texts, ["0", "0.2", "7", "9999", "12k", "2.5M", "3.0G"]);
    }
}
