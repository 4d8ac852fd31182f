//! Converts templates, removing whitespace for strip markers (`~`) and indented heredocs.
//!
//! Both follow the tokens of HCL's reference scanner, in which each line of a heredoc is a separate token. A strip
//! marker therefore acts only up to the end of its line, and a line whose start was stripped does not count for the
//! common indent.

use std::sync::Arc;

use hcl::edit::Span as _;
use hcl::edit::template::{Directive, Element, ForDirective, IfDirective, Interpolation, Strip, Template};
use unicode_segmentation::UnicodeSegmentation as _;

use super::TreeBuilder;
use crate::diagnostic::ParseResult;
use crate::tree::{ExpressionKind, TemplateFor, TemplatePart};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TemplateStyle {
    Quoted,
    Heredoc,
    IndentedHeredoc,
}

/// An element of a flattened template.
enum Segment<'e> {
    Text(String),
    Interpolation(&'e Interpolation, Option<std::ops::Range<usize>>),
    If(&'e IfDirective),
    Else(Strip),
    EndIf(Strip),
    For(&'e ForDirective),
    EndFor(Strip),
}

impl Segment<'_> {
    fn strip(&self) -> Strip {
        match self {
            Self::Text(_) => Strip::None,
            Self::Interpolation(value, _) => value.strip,
            Self::If(directive) => directive.if_expr.strip,
            Self::For(directive) => directive.for_expr.strip,
            Self::Else(strip) | Self::EndIf(strip) | Self::EndFor(strip) => *strip,
        }
    }
}

impl TreeBuilder<'_> {
    pub(super) fn template(&self, template: &Template, style: TemplateStyle) -> ParseResult<ExpressionKind> {
        let mut segments = Vec::new();
        self.flatten(template, style, &mut segments);
        if let [Segment::Interpolation(value, range)] = &*segments {
            return Ok(self.interpolation(value, range.clone())?.kind);
        }
        strip(&mut segments);
        if style == TemplateStyle::IndentedHeredoc {
            unindent(&mut segments);
        }
        let mut segments = segments.into_iter();
        let mut parts = self.parts(&mut segments)?.0;
        match &mut *parts {
            [] => Ok(ExpressionKind::Text(Arc::from(""))),
            [TemplatePart::Text(text)] => Ok(ExpressionKind::Text(Arc::from(text.as_str()))),
            _ => Ok(ExpressionKind::Template(parts)),
        }
    }

    fn flatten<'e>(&self, template: &'e Template, style: TemplateStyle, segments: &mut Vec<Segment<'e>>) {
        for element in template {
            match element {
                Element::Literal(text) if style == TemplateStyle::Quoted => {
                    segments.push(Segment::Text(text.as_str().to_owned()))
                }
                // Use the source text, because hcl-rs has already removed the indent by different rules.
                Element::Literal(text) => {
                    let raw = self.slice(text.span()).replace("$${", "${").replace("%%{", "%{");
                    segments.extend(raw.split_inclusive('\n').map(|line| Segment::Text(line.to_owned())));
                }
                Element::Interpolation(value) => segments.push(Segment::Interpolation(value, value.span())),
                Element::Directive(directive) => match &**directive {
                    Directive::If(directive) => {
                        segments.push(Segment::If(directive));
                        self.flatten(&directive.if_expr.template, style, segments);
                        if let Some(else_branch) = &directive.else_expr {
                            segments.push(Segment::Else(else_branch.strip));
                            self.flatten(&else_branch.template, style, segments);
                        }
                        segments.push(Segment::EndIf(directive.endif_expr.strip));
                    }
                    Directive::For(directive) => {
                        segments.push(Segment::For(directive));
                        self.flatten(&directive.for_expr.template, style, segments);
                        segments.push(Segment::EndFor(directive.endfor_expr.strip));
                    }
                },
            }
        }
    }

    /// Converts an interpolation. A runtime variable such as `${attr.kernel.name}` keeps its source text, which the
    /// Nomad client resolves later.
    fn interpolation(
        &self,
        value: &Interpolation,
        range: Option<std::ops::Range<usize>>,
    ) -> ParseResult<crate::tree::Expression> {
        let mut expression = self.expression(&value.expr)?;
        let is_plain_reference =
            matches!(value.expr, hcl::edit::expr::Expression::Variable(_) | hcl::edit::expr::Expression::Traversal(_));
        if let (true, Strip::None, ExpressionKind::Reference(reference)) =
            (is_plain_reference, value.strip, &mut expression.kind)
        {
            let source_text = self.slice(range);
            if source_text.starts_with("${") && source_text.ends_with('}') {
                reference.text = Arc::from(source_text);
            }
        }
        Ok(expression)
    }

    /// Builds the parts up to the segment that ends this level, which is returned too.
    fn parts<'e>(
        &self,
        segments: &mut impl Iterator<Item = Segment<'e>>,
    ) -> ParseResult<(Vec<TemplatePart>, Option<Segment<'e>>)> {
        let mut parts: Vec<TemplatePart> = Vec::new();
        while let Some(segment) = segments.next() {
            match segment {
                Segment::Text(text) => match parts.last_mut() {
                    Some(TemplatePart::Text(previous)) => previous.push_str(&text),
                    _ if text.is_empty() => {}
                    _ => parts.push(TemplatePart::Text(text)),
                },
                Segment::Interpolation(value, range) => {
                    parts.push(TemplatePart::Value(self.interpolation(value, range)?))
                }
                Segment::If(directive) => {
                    let condition = self.expression(&directive.if_expr.cond_expr)?;
                    let (then_parts, end) = self.parts(segments)?;
                    let else_parts =
                        if matches!(end, Some(Segment::Else(_))) { self.parts(segments)?.0 } else { Vec::new() };
                    parts.push(TemplatePart::If(condition, then_parts, else_parts));
                }
                Segment::For(directive) => {
                    let for_expr = &directive.for_expr;
                    let collection = self.expression(&for_expr.collection_expr)?;
                    let key_name = for_expr.key_var.as_ref().map(|name| Arc::from(name.as_str()));
                    let body = self.parts(segments)?.0;
                    parts.push(TemplatePart::For(TemplateFor {
                        key_name,
                        value_name: Arc::from(for_expr.value_var.as_str()),
                        collection,
                        body,
                    }));
                }
                end => return Ok((parts, Some(end))),
            }
        }
        Ok((parts, None))
    }
}

fn strip(segments: &mut [Segment<'_>]) {
    for index in 0..segments.len() {
        let strip = segments[index].strip();
        if strip.strip_start()
            && let Some(Segment::Text(text)) = index.checked_sub(1).and_then(|index| segments.get_mut(index))
        {
            text.truncate(text.trim_end().len());
        }
        if strip.strip_end()
            && let Some(Segment::Text(text)) = segments.get_mut(index + 1)
        {
            *text = text.trim_start().to_owned();
        }
    }
}

/// Removes the indent that all lines share.
fn unindent(segments: &mut [Segment<'_>]) {
    let indent_width = |text: &str| text[..text.len() - text.trim_start().len()].graphemes(true).count();
    let mut min_indent = usize::MAX;
    let mut line_start_indices = Vec::new();
    let mut at_line_start = true;
    for (index, segment) in segments.iter().enumerate() {
        let Segment::Text(text) = segment else {
            if std::mem::take(&mut at_line_start) {
                min_indent = 0;
            }
            continue;
        };
        if std::mem::take(&mut at_line_start) && !(text.trim().is_empty() && text.ends_with('\n')) {
            min_indent = min_indent.min(indent_width(text));
            line_start_indices.push(index);
        }
        at_line_start = text.ends_with('\n');
    }
    for index in line_start_indices {
        if let Some(Segment::Text(text)) = segments.get_mut(index) {
            let strip_length: usize = text.graphemes(true).take(min_indent).map(str::len).sum();
            text.drain(..strip_length);
        }
    }
}
