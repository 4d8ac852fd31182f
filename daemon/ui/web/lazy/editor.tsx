// A text editor for HCL, built on CodeMirror. Tab moves the focus, so that keyboard users can leave it.

import { defaultKeymap, history, historyKeymap } from "@codemirror/commands";
import { HighlightStyle, bracketMatching, indentOnInput, syntaxHighlighting } from "@codemirror/language";
import { lintGutter, setDiagnostics } from "@codemirror/lint";
import { searchKeymap } from "@codemirror/search";
import { EditorState, type Text } from "@codemirror/state";
import { EditorView, highlightActiveLineGutter, highlightSpecialChars, keymap, lineNumbers } from "@codemirror/view";
import { tags } from "@lezer/highlight";
import { useLayoutEffect, useRef } from "preact/hooks";
import type { Position, Problem } from "../lib/problems";
import { hcl } from "./hcl";

interface Props {
  label: string;
  value: string;
  /** Without it the text is read-only. */
  onChange?: (value: string) => void;
  problems?: Problem[];
  /** The cursor moves here whenever this is a new object. */
  reveal?: Position;
  size?: "small" | "large";
}

const highlighting = HighlightStyle.define([
  { tag: tags.keyword, class: "syntax-block" },
  { tag: tags.string, class: "syntax-string" },
  { tag: tags.number, class: "syntax-number" },
  { tag: tags.comment, class: "syntax-comment" },
]);

function offsetOf(text: Text, { line, column }: Position): number {
  const found = text.line(Math.max(1, Math.min(line, text.lines)));
  // The agent counts characters, and CodeMirror counts UTF-16 units.
  return (
    found.from +
    Array.from(found.text)
      .slice(0, Math.max(0, column - 1))
      .join("").length
  );
}

export default function Editor({ label, value, onChange, problems, reveal, size }: Props) {
  const element = useRef<HTMLDivElement>(null);
  const view = useRef<EditorView>();
  const latest = useRef({ value, onChange });
  latest.current = { value, onChange };
  const readOnly = !onChange;

  useLayoutEffect(() => {
    const editor = new EditorView({
      parent: element.current ?? undefined,
      doc: latest.current.value,
      extensions: [
        lineNumbers(),
        highlightSpecialChars(),
        hcl,
        syntaxHighlighting(highlighting),
        EditorView.lineWrapping,
        keymap.of([...defaultKeymap, ...historyKeymap, ...searchKeymap]),
        EditorView.contentAttributes.of({ "aria-label": label, tabindex: "0" }),
        readOnly
          ? EditorState.readOnly.of(true)
          : [history(), indentOnInput(), bracketMatching(), lintGutter(), highlightActiveLineGutter()],
        EditorView.updateListener.of((update) => {
          if (update.docChanged) latest.current.onChange?.(update.state.doc.toString());
        }),
      ],
    });
    view.current = editor;
    return () => editor.destroy();
  }, [label, readOnly]);

  useLayoutEffect(() => {
    const editor = view.current;
    if (editor && editor.state.doc.toString() !== value)
      editor.dispatch({ changes: { from: 0, to: editor.state.doc.length, insert: value } });
  }, [value]);

  useLayoutEffect(() => {
    const editor = view.current;
    if (!editor || readOnly) return;
    const { doc } = editor.state;
    const diagnostics = (problems ?? []).flatMap(({ from, to, message }) =>
      from
        ? [
            {
              from: offsetOf(doc, from),
              to: Math.max(offsetOf(doc, from), offsetOf(doc, to ?? from)),
              message,
              severity: "error" as const,
            },
          ]
        : [],
    );
    editor.dispatch(setDiagnostics(editor.state, diagnostics));
  }, [problems, readOnly]);

  useLayoutEffect(() => {
    const editor = view.current;
    if (!editor || !reveal) return;
    editor.dispatch({ selection: { anchor: offsetOf(editor.state.doc, reveal) }, scrollIntoView: true });
    editor.focus();
  }, [reveal]);

  return <div class={`editor ${size ?? ""}`} ref={element} />;
}
