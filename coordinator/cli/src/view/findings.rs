//! Shows what `accede schema check --proxy --mode held` found.

use accede_rm_agent::schema::{Finding, Severity};

use crate::escape;

/// How many objects a note lists. Most tables have a default that it mentions.
const LISTED_IN_NOTE: usize = 5;

/// Formats the paragraphs that follow the verdict.
pub(crate) fn findings(findings: &[Finding]) -> String {
    findings.iter().map(paragraph).collect()
}

fn paragraph(finding: &Finding) -> String {
    let (label, most) = match finding.severity {
        Severity::Problem => ("Problem", usize::MAX),
        Severity::Warning => ("Warning", usize::MAX),
        Severity::Note => ("Note", LISTED_IN_NOTE),
    };
    let mut lines = vec![format!("\n\n{label}: {}.", finding.reason)];
    let listed = finding.objects.iter().take(most);
    lines.extend(listed.map(|object| format!("  {}", escape::line(object))));
    if let more @ 1.. = finding.objects.len().saturating_sub(most) {
        lines.push(format!("  and {more} more, which --json lists"));
    }
    lines.push(format!("What to do: {}.", finding.advice));
    lines.join("\n")
}
