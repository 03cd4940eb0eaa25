// SPDX-License-Identifier: GPL-2.0

//! Diagrams of what was counted.

use std::fs;
use std::path::Path;

use anyhow::anyhow;
use anyhow::Context;
use anyhow::Result;
use plotters::prelude::*;

use crate::counted::Gap;
use crate::counted::AHEAD;
use crate::counted::CRIU;
use crate::counted::CRIU_TWICE;
use crate::counted::EAGER;
use crate::counted::LATE;
use crate::Results;

/// The files beside the page, and what they show.
pub(crate) const NAMES: [(&str, &str); 4] = [
    ("memory", "downtime and memory"),
    ("threads", "downtime and threads"),
    ("processes", "downtime and processes"),
    (WRITES, "downtime and dirty rate"),
];

const WRITES: &str = "writes";

const SIZE: (u32, u32) = (800, 400);
const MOVERS: [(&str, RGBColor); 5] = [
    (CRIU, RED),
    (CRIU_TWICE, MAGENTA),
    (EAGER, BLUE),
    (AHEAD, GREEN),
    (LATE, BLACK),
];

/// Draws all into the directory that is named like the page.
pub(crate) fn all(page: &Path, results: &Results) -> Result<()> {
    let directory = page.with_extension("");
    fs::create_dir_all(&directory)?;
    for (name, _) in NAMES {
        let path = directory.join(format!("{name}.svg"));
        // Its errors borrow what it draws on.
        draw(&path, name, results).map_err(|error| anyhow!("{error}"))?;
    }
    crate::balancing::draw(&directory.join("load.svg"), &results.balancing)?;
    let path = directory.join("clients.svg");
    clients(&path, &results.stalls).map_err(|error| anyhow!("{error}"))
}

/// How much of what a diagram is about a victim has.
fn amount(victim: &str, of: &str) -> Option<f64> {
    let word = |name: &str| {
        let mut words = victim.split(' ');
        words.find_map(|word| word.strip_prefix(name)?.strip_prefix('=')?.parse().ok())
    };
    let is_plain = victim == "size=1";
    match of {
        // Only one strategy is measured with more, and the others would be squeezed.
        "memory" if !victim.contains(' ') => word("size").filter(|size| *size <= 64.0),
        "memory" => None,
        _ => word(of).or(is_plain.then_some(1.0)),
    }
}

/// A line of a diagram: its name, and milliseconds for each amount.
type Line = (&'static str, RGBColor, Vec<(f64, f64)>);

fn lines(of: &str, results: &Results) -> Vec<Line> {
    if of == WRITES {
        let idle = (0.0, results.counts.gap("size=64", AHEAD));
        let writers = results
            .work
            .writers
            .iter()
            .map(|one| (one.rate, one.downtime));
        let points = [idle]
            .into_iter()
            .chain(writers)
            .map(|(rate, time)| (rate, time * 1e3));
        return vec![("pre-copy; auto beyond 1", GREEN, points.collect())];
    }
    let all = MOVERS.map(|(mover, color)| {
        let gaps = results.counts.gaps.iter().filter(|gap| gap.mover == mover);
        let points = gaps.filter_map(|gap| Some((amount(&gap.victim, of)?, gap.time * 1e3)));
        (mover, color, points.collect::<Vec<_>>())
    });
    all.into()
}

fn draw(path: &Path, of: &str, results: &Results) -> Result<()> {
    let series = lines(of, results);
    let points = || series.iter().flat_map(|(.., points)| points);
    let most = |axis: fn(&(f64, f64)) -> f64| points().map(axis).fold(1.0, f64::max) * 1.1;
    let (wide, high) = (most(|point| point.0), most(|point| point.1));
    let unit = match of {
        "memory" => "memory, MiB",
        WRITES => "dirty rate ÷ rate of the link",
        _ => of,
    };
    let failed = || format!("cannot draw {}", path.display());
    let root = SVGBackend::new(path, SIZE).into_drawing_area();
    root.fill(&WHITE).with_context(failed)?;
    let mut chart = ChartBuilder::on(&root)
        .margin(10)
        .x_label_area_size(40)
        .y_label_area_size(60)
        .build_cartesian_2d(0.0..wide, 0.0..high)
        .with_context(failed)?;
    let mut mesh = chart.configure_mesh();
    let mesh = mesh.x_desc(unit).y_desc("downtime, ms").disable_x_mesh();
    mesh.draw().with_context(failed)?;
    for (mover, color, points) in series.into_iter().filter(|(.., points)| points.len() > 1) {
        chart
            .draw_series(LineSeries::new(points, &color))
            .with_context(failed)?
            .label(mover.replace('`', ""))
            .legend(move |(x, y)| PathElement::new([(x, y), (x + 20, y)], color));
    }
    let mut labels = chart.configure_series_labels();
    let labels = labels
        .position(SeriesLabelPosition::UpperLeft)
        .border_style(BLACK);
    labels.background_style(WHITE).draw().with_context(failed)?;
    root.present().with_context(failed)?;
    Ok(())
}

/// Draws for how long clients of servers have waited, as a bar for each who has moved them.
fn clients(path: &Path, stalls: &[Gap]) -> Result<()> {
    const BAR: i32 = 16;
    let failed = || format!("cannot draw {}", path.display());
    let mut rows = 0;
    for (at, gap) in stalls.iter().enumerate() {
        // A line for the name of each server.
        rows += 1 + i32::from(at == 0 || stalls[at - 1].victim != gap.victim);
    }
    let root = SVGBackend::new(path, (SIZE.0, (rows * 24 + 20) as u32)).into_drawing_area();
    root.fill(&WHITE).with_context(failed)?;
    let most = stalls.iter().map(|gap| gap.time).fold(0.1, f64::max);
    let text = |text: &str, x: i32, y: i32| {
        let text = Text::new(text.to_owned(), (x, y), ("sans-serif", 14));
        root.draw(&text).with_context(failed)
    };
    let (mut y, mut server) = (10, "");
    for gap in stalls {
        if gap.victim != server {
            server = &gap.victim;
            text(&format!("longest wait of a client of {server}"), 10, y)?;
            y += 24;
        }
        text(&gap.mover.replace('`', ""), 30, y)?;
        let color = if gap.mover.starts_with(CRIU) {
            RED
        } else {
            BLUE
        };
        let end = 200 + (gap.time / most * 500.0) as i32;
        let bar = Rectangle::new([(200, y), (end, y + BAR)], color.filled());
        root.draw(&bar).with_context(failed)?;
        text(&format!("{:.2} s", gap.time), end + 8, y)?;
        y += 24;
    }
    root.present().with_context(failed)?;
    Ok(())
}
