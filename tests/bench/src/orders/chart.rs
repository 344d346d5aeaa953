//! `chart`: draws the median latency against the order rate, with one panel per benchmark setup and
//! one line per compared variant.

use std::{
    collections::BTreeSet,
    io::Write as _,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, ensure};
use plotters::{coord::Shift, element::DashedPathElement, prelude::*};
use serde::Deserialize;

use super::{
    figures::{Case, Curve},
    way::Way,
};

const PANEL: (u32, u32) = (450, 330);
const LEGEND_HEIGHT: u32 = 82;
const LEGEND_COLUMNS: i32 = 5;
/// Higher latencies are drawn at the top edge.
const HIGHEST_MS: f64 = 500.0;
const MARKS_MS: [f64; 10] = [
    0.5, 1.0, 2.0, 5.0, 10.0, 20.0, 50.0, 100.0, 200.0, HIGHEST_MS,
];
const FONT: &str = "sans-serif";

type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;

#[derive(Deserialize)]
struct Report {
    rows: Vec<Curve>,
}

fn read(file: &Path) -> anyhow::Result<Vec<Curve>> {
    let name = file.display();
    let text = std::fs::read_to_string(file).with_context(|| format!("cannot read {name}"))?;
    let report = serde_json::from_str::<Report>(text.trim_end().lines().last().unwrap_or_default());
    Ok(report
        .with_context(|| format!("{name} does not end with the output of `orders --json`"))?
        .rows)
}

/// Prints the SVG.
pub(crate) fn draw(files: &[PathBuf]) -> anyhow::Result<()> {
    let mut curves = Vec::new();
    for file in files {
        curves.extend(read(file)?);
    }
    let cases: Vec<&[Curve]> = curves.chunk_by(|one, next| one.case == next.case).collect();
    ensure!(!cases.is_empty(), "the files have no results");
    let (mut svg, rows) = (String::new(), cases.len().div_ceil(2));
    {
        let size = (2 * PANEL.0, rows as u32 * PANEL.1 + LEGEND_HEIGHT);
        let whole = SVGBackend::with_string(&mut svg, size).into_drawing_area();
        whole.fill(&WHITE)?;
        let (top, panels) = whole.split_vertically(LEGEND_HEIGHT);
        legend(&top, &curves)?;
        for (area, curves) in panels.split_evenly((rows, 2)).iter().zip(cases) {
            panel(area, curves[0].case, curves)?;
        }
        whole.present()?;
    }
    std::io::stdout()
        .write_all(svg.as_bytes())
        .context("stdout is closed")
}

/// Returns a variant's line style, dash length and gap length. Related variants share a color.
fn line(way: Way) -> (ShapeStyle, u32, u32) {
    let (gray, blue, green) = (
        RGBColor(110, 110, 110),
        RGBColor(0, 114, 178),
        RGBColor(0, 158, 115),
    );
    let (solid, dashed, dotted) = ((1000, 0), (7, 4), (2, 3));
    let (color, (dash, gap)) = match way {
        Way::Plain => (gray, solid),
        Way::JavaPlain => (gray, dashed),
        Way::XaByHand => (green, dotted),
        Way::At => (blue, solid),
        Way::AtCluster => (blue, dashed),
        Way::AtEscrow => (blue, dotted),
        Way::Xa => (green, solid),
        Way::XaCluster => (green, dashed),
        Way::AtProxy => (RGBColor(86, 180, 233), solid),
        Way::Held => (RGBColor(230, 159, 0), solid),
        Way::Seata => (RGBColor(213, 94, 0), solid),
        Way::SeataOnAccede => (RGBColor(204, 121, 167), solid),
    };
    (color.stroke_width(2), dash, gap)
}

fn legend(area: &Area<'_>, curves: &[Curve]) -> anyhow::Result<()> {
    let mut ways: Vec<Way> = curves.iter().map(|curve| curve.way).collect();
    ways.sort_by_key(|&way| way as u8);
    ways.dedup();
    for (at, way) in (0..).zip(ways) {
        let (x, y) = (
            50 + at % LEGEND_COLUMNS * 165,
            18 + at / LEGEND_COLUMNS * 22,
        );
        let (style, dash, gap) = line(way);
        area.draw(&DashedPathElement::new(
            [(x, y), (x + 30, y)],
            dash,
            gap,
            style,
        ))?;
        area.draw(&Text::new(way.to_string(), (x + 36, y - 6), (FONT, 16)))?;
    }
    Ok(())
}

fn panel(area: &Area<'_>, case: Case, curves: &[Curve]) -> anyhow::Result<()> {
    let points = || curves.iter().flat_map(|curve| &curve.points);
    let rates: BTreeSet<u32> = points().map(|point| point.rate).collect();
    let rates: Vec<f64> = rates.into_iter().map(f64::from).collect();
    let (&least, &most) = rates
        .first()
        .zip(rates.last())
        .with_context(|| format!("{case} has no results"))?;
    let times = points().map(|point| point.p50_ms).filter(|&ms| ms > 0.0);
    let fastest = times.fold(HIGHEST_MS, f64::min);
    let below = MARKS_MS.iter().rposition(|&mark| mark < fastest);
    let marks = &MARKS_MS[below.unwrap_or(0)..];
    let mut chart = ChartBuilder::on(area)
        .caption(case.to_string(), (FONT, 18))
        .margin(12)
        .x_label_area_size(38)
        .y_label_area_size(48)
        .build_cartesian_2d(
            (0.9 * least..1.1 * most).log_scale().with_key_points(rates),
            (marks[0]..HIGHEST_MS)
                .log_scale()
                .with_key_points(marks.to_vec()),
        )?;
    chart
        .configure_mesh()
        .x_desc("orders per second")
        .y_desc("median latency in ms")
        .x_label_formatter(&f64::to_string)
        .y_label_formatter(&f64::to_string)
        .label_style((FONT, 14))
        .max_light_lines(0)
        .bold_line_style(BLACK.mix(0.08))
        .draw()?;
    for curve in curves {
        let (style, dash, gap) = line(curve.way);
        let measured = curve.points.iter().filter(|point| point.p50_ms > 0.0);
        let positions = measured.map(|point| {
            (
                (f64::from(point.rate), point.p50_ms.min(HIGHEST_MS)),
                point.sustained,
            )
        });
        chart.draw_series(DashedLineSeries::new(
            positions.clone().map(|(position, _)| position),
            dash,
            gap,
            style,
        ))?;
        let (sustained, failed): (Vec<_>, Vec<_>) =
            positions.partition(|&(_, sustained)| sustained);
        chart.draw_series(
            sustained
                .into_iter()
                .map(|(position, _)| Circle::new(position, 2, style.filled())),
        )?;
        chart.draw_series(
            failed
                .into_iter()
                .map(|(position, _)| Cross::new(position, 4, style)),
        )?;
    }
    Ok(())
}
