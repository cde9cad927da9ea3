//! SVG line and bar charts, drawn with plotters.
//!
//! Each chart has its own light background, so that it is readable on both light and dark pages.

use std::ops::Range;

use plotters::prelude::*;

use crate::tool::Failure;

const WIDTH: u32 = 860;
const BACKGROUND: RGBColor = RGBColor(250, 250, 248);
const INK: RGBColor = RGBColor(40, 40, 40);
const FAINT: RGBColor = RGBColor(215, 215, 212);
/// The Okabe-Ito palette, which is safe for color-blind readers.
const COLORS: [RGBColor; 7] = [
    RGBColor(0, 114, 178),
    RGBColor(213, 94, 0),
    RGBColor(0, 158, 115),
    RGBColor(204, 121, 167),
    RGBColor(230, 159, 0),
    RGBColor(86, 180, 233),
    RGBColor(90, 90, 90),
];
/// Height of a bar including its spacing, in pixels.
const BAR: u32 = 26;
/// Width of the labels to the left of the bars, in pixels.
const LABEL_WIDTH: i32 = 300;

/// The text above and below a chart.
pub(crate) struct Text<'a> {
    pub title: &'a str,
    /// The machine and the command, one line each.
    pub notes: &'a [String],
}

/// A named line, or a bar with a single point.
pub(crate) struct Series {
    pub name: String,
    pub points: Vec<(f64, f64)>,
}

type Area<'a> = DrawingArea<SVGBackend<'a>, plotters::coord::Shift>;

/// Draws the title and notes, and returns the remaining drawing area.
fn frame<'a>(svg: &'a mut String, height: u32, text: &Text) -> Result<Area<'a>, Failure> {
    let notes = 16 * text.notes.len() as u32 + 8;
    let all = SVGBackend::with_string(svg, (WIDTH, height + 40 + notes)).into_drawing_area();
    all.fill(&BACKGROUND)?;
    all.draw(&plotters::element::Text::new(text.title, (16, 12), font(19)))?;
    for (line, note) in (0..).zip(text.notes) {
        let at = (16, (height + 40) as i32 + 16 * line);
        all.draw(&plotters::element::Text::new(note.as_str(), at, font(12)))?;
    }
    Ok(all.margin(40, notes, 16, 24))
}

fn font(size: i32) -> TextStyle<'static> {
    ("sans-serif", size).into_font().color(&INK)
}

/// Draws a line chart with two logarithmic axes.
pub(crate) fn lines(text: &Text, axes: (&str, &str), series: &[Series]) -> Result<String, Failure> {
    let mut svg = String::new();
    let area = frame(&mut svg, 400, text)?;
    let points = || series.iter().flat_map(|one| &one.points);
    let x = span(points().map(|point| point.0), 0.9);
    // Leave space for the legend below the lines, which usually rise.
    let y = span(points().map(|point| point.1), 0.3);
    let mut chart = ChartBuilder::on(&area)
        .x_label_area_size(42)
        .y_label_area_size(64)
        .build_cartesian_2d(x.log_scale().base(2.0), y.log_scale())?;
    chart
        .configure_mesh()
        .bold_line_style(FAINT)
        .light_line_style(TRANSPARENT)
        .axis_style(INK)
        .label_style(font(13))
        .x_desc(axes.0)
        .y_desc(axes.1)
        .x_label_formatter(&|x| short(*x))
        .y_label_formatter(&|y| short(*y))
        .draw()?;
    for (one, color) in series.iter().zip(COLORS.iter().cycle()) {
        let points = || one.points.iter().copied();
        chart
            .draw_series(LineSeries::new(points(), color.stroke_width(2)))?
            .label(&one.name)
            .legend(move |(x, y)| PathElement::new([(x, y), (x + 18, y)], color.stroke_width(3)));
        chart.draw_series(points().map(|point| Circle::new(point, 3, color.filled())))?;
    }
    chart
        .configure_series_labels()
        .position(SeriesLabelPosition::LowerRight)
        .background_style(BACKGROUND.mix(0.9))
        .border_style(FAINT)
        .label_font(font(13))
        .draw()?;
    area.present()?;
    drop((chart, area));
    Ok(svg)
}

/// Draws one panel per series over the same time axis. All axes are linear, and start at zero.
pub(crate) fn timeline(text: &Text, time: &str, series: &[Series]) -> Result<String, Failure> {
    let mut svg = String::new();
    let area = frame(&mut svg, 140 * series.len() as u32, text)?;
    for ((one, panel), color) in series.iter().zip(area.split_evenly((series.len(), 1))).zip(COLORS)
    {
        let points = || one.points.iter().copied();
        let (x, y) =
            points().fold((0.01_f64, 1.0_f64), |most, it| (most.0.max(it.0), most.1.max(it.1)));
        let mut chart = ChartBuilder::on(&panel)
            .x_label_area_size(36)
            .y_label_area_size(72)
            .build_cartesian_2d(0.0..x, 0.0..y * 1.1)?;
        chart
            .configure_mesh()
            .bold_line_style(FAINT)
            .light_line_style(TRANSPARENT)
            .axis_style(INK)
            .label_style(font(13))
            .y_labels(4)
            .y_desc(&one.name)
            .x_desc(if series.last().is_some_and(|it| it.name == one.name) { time } else { "" })
            .x_label_formatter(&|x| short(*x))
            .y_label_formatter(&|y| short(*y))
            .draw()?;
        chart.draw_series(LineSeries::new(points(), color.stroke_width(2)))?;
    }
    area.present()?;
    drop(area);
    Ok(svg)
}

/// Draws horizontal bars starting at zero, each with its label and value.
pub(crate) fn bars(text: &Text, unit: &str, series: &[Series]) -> Result<String, Failure> {
    let mut svg = String::new();
    let area = frame(&mut svg, BAR * series.len() as u32 + 8, text)?;
    let value = |one: &Series| one.points.first().map_or(0.0, |point| point.1);
    let longest = series.iter().map(value).fold(f64::MIN_POSITIVE, f64::max);
    let max_bar_width = f64::from(WIDTH as i32 - LABEL_WIDTH - 150);
    for (row, one) in (0..).zip(series) {
        let (top, end) =
            (row * BAR as i32, LABEL_WIDTH + (value(one) / longest * max_bar_width) as i32);
        let color = COLORS[one.points.first().map_or(0, |point| point.0 as usize) % COLORS.len()];
        let bar = [(LABEL_WIDTH, top + 3), (end.max(LABEL_WIDTH + 1), top + BAR as i32 - 3)];
        area.draw(&Rectangle::new(bar, color.filled()))?;
        let label = format!("{} {unit}", short(value(one)));
        let text =
            |text: String, x: i32| plotters::element::Text::new(text, (x, top + 7), font(13));
        area.draw(&text(one.name.clone(), 0))?;
        area.draw(&text(label, end + 6))?;
    }
    area.present()?;
    drop(area);
    Ok(svg)
}

/// Returns an axis range from `part` times the minimum to somewhat above the maximum.
fn span(values: impl Iterator<Item = f64>, part: f64) -> Range<f64> {
    let (least, most) =
        values.fold((f64::MAX, f64::MIN_POSITIVE), |(a, b), value| (a.min(value), b.max(value)));
    least.min(most) * part..most * 1.3
}

/// Formats a number compactly.
fn short(value: f64) -> String {
    let (value, unit) = match value {
        v if v >= 1e6 => (v / 1e6, " M"),
        v if v >= 1e4 => (v / 1e3, " k"),
        v => (v, ""),
    };
    let decimals = match value {
        v if v >= 100.0 || v.fract() == 0.0 => 0,
        v if v >= 10.0 => 1,
        _ => 2,
    };
    format!("{value:.decimals$}{unit}")
}
