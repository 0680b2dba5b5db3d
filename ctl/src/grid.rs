//! Lays out the tables of `top` and `usage`, and formats the figures in them.

/// No line is longer than this.
pub(crate) const WIDTH: usize = 100;
const GAP: &str = "  ";
/// The last column is never shortened to less than this.
const MIN_LAST_WIDTH: usize = 20;

/// A table whose last column is text, and whose other columns are figures.
pub(crate) struct Grid {
    rows: Vec<Vec<String>>,
}

impl Grid {
    pub(crate) fn new(headings: &[&str]) -> Self {
        Self { rows: vec![headings.iter().map(|heading| (*heading).to_owned()).collect()] }
    }

    /// The cells must be safe to print.
    pub(crate) fn add(&mut self, row: Vec<String>) {
        assert_eq!(row.len(), self.rows[0].len(), "each heading needs a cell");
        self.rows.push(row);
    }

    /// Aligns the figures to the right, and shortens the text to what is left of the line.
    pub(crate) fn lines(&self) -> String {
        let mut widths = vec![0; self.rows[0].len() - 1];
        for row in &self.rows {
            for (width, cell) in widths.iter_mut().zip(row) {
                *width = cell.chars().count().max(*width);
            }
        }
        let figures_width: usize = widths.iter().map(|width| width + GAP.len()).sum();
        let text_width = WIDTH.saturating_sub(figures_width).max(MIN_LAST_WIDTH);

        let mut lines = String::new();
        for row in &self.rows {
            let mut line = String::new();
            for (width, cell) in widths.iter().copied().zip(row) {
                line += &format!("{cell:>width$}{GAP}");
            }
            line += &shortened(&row[widths.len()], text_width);
            lines += line.trim_end();
            lines.push('\n');
        }
        lines
    }
}

/// Leaves out the middle of a text that is longer than `width`, because keys tend to differ at their ends.
pub(crate) fn shortened(text: &str, width: usize) -> String {
    let length = text.chars().count();
    if length <= width {
        return text.to_owned();
    }
    let head_length = width / 2;
    let tail_length = width - head_length - 1;
    let head: String = text.chars().take(head_length).collect();
    let tail: String = text.chars().skip(length - tail_length).collect();
    format!("{head}…{tail}")
}

/// A size in the largest unit that it reaches.
pub(crate) fn size(bytes: u64) -> String {
    if bytes < 1 << 10 {
        return format!("{bytes} B");
    }
    let mut amount = bytes as f64 / 1024.0;
    for unit in ["KiB", "MiB", "GiB"] {
        if amount < 1024.0 {
            return format!("{amount:.1} {unit}");
        }
        amount /= 1024.0;
    }
    format!("{amount:.1} TiB")
}

/// A number per second. Only a small one has a decimal.
pub(crate) fn rate(per_s: f64) -> String {
    if per_s > 0.0 && per_s < 10.0 { format!("{:.1}", per_s.max(0.1)) } else { format!("{per_s:.0}") }
}

/// A duration, or a dash if there is none.
pub(crate) fn millis(ms: Option<f64>) -> String {
    match ms {
        None => "-".to_owned(),
        Some(ms) if ms < 1.0 => format!("{ms:.2} ms"),
        Some(ms) if ms < 10.0 => format!("{ms:.1} ms"),
        Some(ms) if ms < 1_000.0 => format!("{ms:.0} ms"),
        Some(ms) => format!("{:.1} s", ms / 1_000.0),
    }
}

/// A share from 0 to 1.
pub(crate) fn percent(share: f64) -> String {
    if share > 0.0 && share < 0.005 { "<1%".to_owned() } else { format!("{:.0}%", 100.0 * share) }
}

/// Returns "node 2, node 3", so that each id can get its name.
pub(crate) fn listed_nodes(ids: &[u64]) -> String {
    let nodes: Vec<String> = ids.iter().map(|id| format!("node {id}")).collect();
    nodes.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_line_up_and_a_long_text_keeps_both_ends() {
        let mut grid = Grid::new(&["size", "key"]);
        grid.add(vec![size(1_536), format!("first{}last", "é".repeat(200))]);
        grid.add(vec![size(7), String::new()]);
        let text = grid.lines();
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!([lines[0], lines[2]], ["   size  key", "    7 B"]);
        assert!(lines[1].starts_with("1.5 KiB  first") && lines[1].ends_with("last"), "{text}");
        assert_eq!(lines[1].chars().count(), WIDTH);
    }
}
