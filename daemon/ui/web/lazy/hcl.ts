// Syntax highlighting and indentation for HCL, which also serves for JSON.

import { StreamLanguage } from "@codemirror/language";

interface State {
  depth: number;
  inComment: boolean;
  heredoc: string;
}

export const hcl = StreamLanguage.define<State>({
  name: "hcl",
  startState: () => ({ depth: 0, inComment: false, heredoc: "" }),
  languageData: { commentTokens: { line: "#" }, indentOnInput: /^\s*[}\]]$/ },
  indent: (state, after, context) =>
    state.heredoc ? null : Math.max(0, state.depth - Number(/^[}\])]/.test(after))) * context.unit,
  token(stream, state) {
    if (state.heredoc) {
      if (stream.string.trim() === state.heredoc) state.heredoc = "";
      stream.skipToEnd();
      return "string";
    }
    if (state.inComment || stream.match("/*")) {
      state.inComment = !stream.match(/^.*?\*\//);
      if (state.inComment) stream.skipToEnd();
      return "comment";
    }
    if (stream.eatSpace()) return null;
    if (stream.match(/^(#|\/\/).*/)) return "comment";
    if (stream.match(/^<<-?[A-Za-z_][\w-]*\s*$/)) {
      state.heredoc = stream.current().replace(/^<<-?/, "").trim();
      return "string";
    }
    if (stream.match(/^"(?:\\.|\$\{[^{}]*\}|[^"\\])*"?/)) return "string";
    if (stream.match(/^(\d[\d.]*|true|false|null)\b/)) return "number";
    if (stream.match(/^[A-Za-z_][\w-]*/)) {
      if (stream.match(/^\s*=(?!=)/, false)) return "propertyName";
      return stream.match(/^\s*["{]/, false) ? "keyword" : null;
    }
    const character = stream.next() ?? " ";
    if ("{[(".includes(character)) state.depth++;
    else if ("}])".includes(character)) state.depth--;
    return null;
  },
});
