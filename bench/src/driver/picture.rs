//! Pictures of runs as SVG: a panel for each figure, from zero.

use anyhow::{Context, Result, anyhow};
use plotters::prelude::*;
use std::path::Path;

const WIDTH: u32 = 960;
const PANEL_HEIGHT: u32 = 210;
const POINTS_MAX: usize = 4_096;
const LINE: RGBColor = RGBColor(0x2a, 0x6f, 0xb5);

/// How a figure changes.
#[derive(Clone, Debug, PartialEq)]
pub struct Panel {
    name: String,
    /// Position on the horizontal axis, and the figure.
    points: Vec<(f64, f64)>,
}

impl Panel {
    pub fn new(name: impl Into<String>, points: impl Iterator<Item = (f64, f64)>) -> Panel {
        Panel { name: name.into(), points: points.collect() }
    }
}

/// `label` names a position on the horizontal axis.
pub fn write(path: &Path, title: &str, label: impl Fn(f64) -> String, panels: &[Panel]) -> Result<()> {
    let mut svg = String::new();
    let height = PANEL_HEIGHT * panels.len().max(1) as u32;
    let area = SVGBackend::with_string(&mut svg, (WIDTH, height)).into_drawing_area();
    plot(&area, title, &label, panels).map_err(|error| anyhow!("cannot draw the chart: {error}"))?;
    drop(area);
    std::fs::write(path, svg).with_context(|| format!("cannot write {}", path.display()))
}

fn plot(
    area: &DrawingArea<SVGBackend<'_>, plotters::coord::Shift>,
    title: &str,
    label: &dyn Fn(f64) -> String,
    panels: &[Panel],
) -> std::result::Result<(), Box<dyn std::error::Error>> {
    area.fill(&WHITE)?;
    let areas = area.titled(title, ("sans-serif", 18))?.split_evenly((panels.len().max(1), 1));
    for (area, Panel { name, points }) in areas.iter().zip(panels) {
        let begin = points.first().map_or(0.0, |point| point.0);
        let end = points.last().map_or(1.0, |point| point.0.max(begin + 0.001));
        let most = points.iter().map(|point| point.1).fold(0.0, f64::max);
        let most = if most > 0.0 { most * 1.15 } else { 1.0 };
        let mut chart = ChartBuilder::on(area)
            .margin(8)
            .x_label_area_size(24)
            .y_label_area_size(70)
            .build_cartesian_2d(begin..end, 0.0..most)?;
        chart
            .configure_mesh()
            .light_line_style(WHITE)
            .y_labels(4)
            .y_desc(name)
            .x_label_formatter(&|at| label((at * 1e3).round() / 1e3))
            .y_label_formatter(&|value| count(*value))
            .draw()?;
        let drawn = points.iter().copied().step_by(points.len() / POINTS_MAX + 1);
        chart.draw_series(LineSeries::new(drawn.chain(points.last().copied()), LINE.stroke_width(2)))?;
    }
    area.present()?;
    Ok(())
}

fn count(value: f64) -> String {
    match value {
        v if v >= 1e6 => format!("{} M", trim(v / 1e6)),
        v if v >= 1e3 => format!("{} k", trim(v / 1e3)),
        v => trim(v),
    }
}

fn trim(value: f64) -> String {
    let text = format!("{value:.2}");
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_picture_has_a_panel_for_each_figure() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("picture.svg");
        let panel = |name, factor: f64| Panel::new(name, (0..10).map(|n| (f64::from(n), f64::from(n) * factor)));
        write(&path, "replay <1>", |at| count(at.exp2()), &[panel("running", 3e3), panel("ended", 1e6)]).unwrap();
        let svg = std::fs::read_to_string(&path).unwrap();
        assert!(svg.starts_with("<svg") && svg.trim_end().ends_with("</svg>"));
        for text in ["running", "ended", "replay &lt;1&gt;", "20 k", "5 M", "256"] {
            assert!(svg.contains(text), "no {text:?}");
        }
        assert!(svg.matches("<polyline").count() >= 2);
        for panels in [vec![], vec![Panel::new("empty", std::iter::empty())]] {
            write(&path, "nothing", |at| count(at.exp2()), &panels).unwrap();
        }
    }
}
