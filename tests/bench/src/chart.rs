//! A bar chart of the headline results, showing MetaStore's improvement over etcd.

use std::fmt::Write as _;

const WIDTH: f64 = 760.0;
const BAR_X: f64 = 330.0;
const ROW_HEIGHT: f64 = 28.0;
const TOP: f64 = 42.0;
/// The improvement factor at which a bar reaches full width. The scale is logarithmic.
const FACTOR_MAX: f64 = 1000.0;
/// The space for the label after the longest bar.
const LABEL_WIDTH: f64 = 70.0;

/// Draws one bar per (label, factor).
pub fn draw(rows: &[(&str, f64)]) -> String {
    let height = TOP + ROW_HEIGHT * rows.len() as f64 + 8.0;
    let mut svg = format!(
        r##"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}" role="img" aria-label="MetaStore compared with etcd">
<style>
text {{ font: 14px system-ui, sans-serif; fill: #1f2328 }}
rect {{ fill: #2f6feb }}
@media (prefers-color-scheme: dark) {{ text {{ fill: #e6edf3 }} rect {{ fill: #6ea8fe }} }}
</style>
<text x="{BAR_X}" y="22" font-weight="bold">times better than etcd, on the same machine (logarithmic)</text>
"##
    );
    for (number, (text, factor)) in rows.iter().enumerate() {
        let top = TOP + ROW_HEIGHT * number as f64;
        let share = factor.clamp(1.0, FACTOR_MAX).ln() / FACTOR_MAX.ln();
        let length = (share * (WIDTH - BAR_X - LABEL_WIDTH)).max(2.0);
        let digits = usize::from(*factor < 10.0);
        let _ = writeln!(
            svg,
            r#"<text x="{:.0}" y="{:.0}" text-anchor="end">{text}</text><rect x="{BAR_X}" y="{:.0}" width="{length:.0}" height="16" rx="2"/><text x="{:.0}" y="{:.0}">{factor:.digits$} ×</text>"#,
            BAR_X - 10.0,
            top + 13.0,
            top,
            BAR_X + length + 8.0,
            top + 13.0,
        );
    }
    svg + "</svg>\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bar_length_grows_with_the_factor() {
        let svg = draw(&[("puts", 2.04), ("lists", 215.3)]);
        assert!(svg.contains(">2.0 ×<") && svg.contains(">215 ×<"), "{svg}");
        let widths: Vec<f64> = svg
            .split("width=\"")
            .skip(1)
            .map(|rest| rest.split('"').next().unwrap().parse().unwrap())
            .collect();
        assert!(widths[0] < widths[1], "{widths:?}");
    }
}
