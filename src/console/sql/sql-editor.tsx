/**
 * A SQL editor with Postgres syntax highlighting and completion from the database's schema. It is loaded on first use.
 */
import { autocompletion, closeBrackets, closeBracketsKeymap, completionKeymap } from '@codemirror/autocomplete';
import { defaultKeymap, history, historyKeymap } from '@codemirror/commands';
import { PostgreSQL, sql, type SQLNamespace } from '@codemirror/lang-sql';
import { bracketMatching, HighlightStyle, syntaxHighlighting } from '@codemirror/language';
import { highlightSelectionMatches, searchKeymap } from '@codemirror/search';
import { Compartment, EditorState, Prec } from '@codemirror/state';
import { EditorView, highlightActiveLine, keymap, lineNumbers, placeholder } from '@codemirror/view';
import { tags } from '@lezer/highlight';
import { useEffect, useRef } from 'preact/hooks';

export interface SqlEditorProps {
  /** The editor's initial text. Passing a new object replaces whatever has been typed. */
  readonly opened: { readonly text: string };
  readonly schema: SQLNamespace;
  readonly onChange: (text: string, selected: string) => void;
  readonly onRun: () => void;
}

const highlighting = HighlightStyle.define([
  { tag: tags.keyword, color: 'var(--accent)', fontWeight: '600' },
  { tag: [tags.string, tags.special(tags.string)], color: 'var(--good)' },
  { tag: [tags.number, tags.bool, tags.null], color: 'var(--warm)' },
  { tag: tags.comment, color: 'var(--quiet)', fontStyle: 'italic' },
  { tag: tags.typeName, color: 'var(--warm)' },
]);

const look = EditorView.theme({
  '&': { height: '100%', fontSize: '13px', background: 'var(--surface)' },
  '&.cm-focused': { outline: '2px solid var(--accent)' },
  '.cm-content': { fontFamily: 'var(--mono)', caretColor: 'var(--text)' },
  '.cm-gutters': { background: 'var(--surface)', color: 'var(--quiet)', border: 'none' },
  '.cm-activeLine': { background: 'var(--raised)' },
  '.cm-tooltip': { background: 'var(--raised)', border: '1px solid var(--line)', color: 'var(--text)' },
  '.cm-cursor': { borderLeftColor: 'var(--text)' },
});

export function SqlEditor({ opened, schema, onChange, onRun }: SqlEditorProps) {
  const place = useRef<HTMLDivElement>(null);
  const view = useRef<EditorView | undefined>(undefined);
  const language = useRef(new Compartment());
  // The editor outlives each render, so it reads the latest callbacks through a ref.
  const given = useRef({ onChange, onRun });
  given.current = { onChange, onRun };
  const languageOf = (names: SQLNamespace) => sql({ dialect: PostgreSQL, schema: names, defaultSchema: 'public' });

  useEffect(() => {
    const nonce = document.querySelector<HTMLMetaElement>('meta[name="style-nonce"]')?.content ?? '';
    // A key that is held down runs the text once.
    const keydown = ({ key, ctrlKey, metaKey, repeat }: KeyboardEvent) => {
      if (key !== 'Enter' || !(ctrlKey || metaKey)) return false;
      if (!repeat) given.current.onRun();
      return true;
    };
    const editor = new EditorView({
      parent: place.current!,
      state: EditorState.create({
        doc: opened.text,
        extensions: [
          EditorView.cspNonce.of(nonce),
          Prec.highest(EditorView.domEventHandlers({ keydown })),
          lineNumbers(),
          history(),
          bracketMatching(),
          closeBrackets(),
          autocompletion(),
          highlightActiveLine(),
          highlightSelectionMatches(),
          syntaxHighlighting(highlighting),
          look,
          language.current.of(languageOf(schema)),
          placeholder('SELECT …'),
          EditorView.contentAttributes.of({ tabindex: '0', 'aria-label': 'SQL' }),
          keymap.of([...closeBracketsKeymap, ...defaultKeymap, ...searchKeymap, ...historyKeymap, ...completionKeymap]),
          EditorView.updateListener.of(({ docChanged, selectionSet, state }) => {
            if (!docChanged && !selectionSet) return;
            const { from, to } = state.selection.main;
            given.current.onChange(state.doc.toString(), state.sliceDoc(from, to));
          }),
        ],
      }),
    });
    view.current = editor;
    return () => editor.destroy();
  }, []);

  useEffect(() => {
    view.current?.dispatch({ effects: language.current.reconfigure(languageOf(schema)) });
  }, [schema]);

  useEffect(() => {
    const editor = view.current;
    if (editor === undefined || editor.state.doc.toString() === opened.text) return;
    editor.dispatch({ changes: { from: 0, to: editor.state.doc.length, insert: opened.text } });
  }, [opened]);

  return <div class="editor" ref={place} />;
}
