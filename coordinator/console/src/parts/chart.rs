//! Draws a value with a chart of its recent history.

use accede_explain::text;
use accede_proto::v1::Figures;
use maud::{Html, html};

/// The chart's height, in SVG user units.
const HEIGHT: u64 = 200;

pub(crate) struct Chart {
    /// The element id, which also selects the chart's colour.
    pub(crate) id: &'static str,
    pub(crate) title: &'static str,
    pub(crate) unit: &'static str,
    /// Extracts the plotted value, in thousandths of `unit`.
    pub(crate) value: fn(&Figures) -> u64,
}

impl Chart {
    pub(crate) fn draw(&self, history: &[Figures]) -> Html {
        let values = history.iter().map(self.value);
        let (peak, now) = (
            values.clone().max().unwrap_or(0),
            values.clone().next_back().unwrap_or(0),
        );
        let time = text::duration(history.iter().map(|step| u64::from(step.duration_ms)).sum());
        let points = html! {
            @for (x, value) in values.enumerate() { (x) "," (HEIGHT - value * HEIGHT / peak.max(1)) " " }
        };
        let right = history.len().max(2) - 1;
        html! {
            section.quarter id=(self.id) {
                h2 { (self.title) }
                .figure { (rounded(now)) " " small { (self.unit) } }
                svg.chart viewBox={ "0 0 " (right) " " (HEIGHT) } preserveAspectRatio="none" role="img"
                    aria-label={ "At most " (rounded(peak)) " " (self.unit) " in the last " (time) } {
                    polygon points={ "0," (HEIGHT) " " (points) (right) "," (HEIGHT) } {}
                    polyline points=(points) {}
                }
                .axis aria-hidden="true" { span { (time) " ago" } span { "peak " (rounded(peak)) } }
            }
        }
    }
}

fn rounded(thousandths: u64) -> Html {
    match thousandths {
        ..10_000 => html! { (((thousandths + 5) / 10) as f64 / 100.0) },
        _ => super::number((thousandths + 500) / 1_000),
    }
}
