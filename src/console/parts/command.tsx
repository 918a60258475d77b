/** Components that show the CLI equivalent of an action, and copy text to the clipboard. */
import { createContext } from 'preact';
import { useContext, useState } from 'preact/hooks';
import { quoteForShell } from '../../base/format.ts';

const SHOWN_MS = 1_500;

interface CopyButtonProps {
  /** The text to copy, or a function that builds it on demand if it is long. */
  readonly text: string | (() => string);
  readonly label?: string;
}

export function CopyButton({ text, label = 'Copy' }: CopyButtonProps) {
  const [isCopied, setIsCopied] = useState(false);
  const copy = async () => {
    await navigator.clipboard.writeText(typeof text === 'string' ? text : text());
    setIsCopied(true);
    setTimeout(() => setIsCopied(false), SHOWN_MS);
  };
  return (
    <button type="button" class="small" onClick={() => void copy()}>
      <span aria-live="polite">{isCopied ? 'Copied' : label}</span>
    </button>
  );
}

/** The value of `--project` in the CLI commands that the console displays. Set only if there are several projects. */
export const ProjectOfCommands = createContext<string | undefined>(undefined);

/** The CLI commands that accept `--project`. */
const OF_PROJECT = new Set([
  'branches',
  'databases',
  'endpoints',
  'history',
  'masks',
  'merge-requests',
  'operations',
  'psql',
  'revert',
  'roles',
  'shards',
  'snapshots',
]);

interface CommandProps {
  readonly words: readonly string[];
  /** A second command, which runs if the first succeeds. */
  readonly next?: readonly string[];
}

export function Command({ words, next }: CommandProps) {
  const project = useContext(ProjectOfCommands);
  const commands = next === undefined ? [words] : [words, next];
  return <ShellCommand text={commands.map((each) => commandLine(each, project)).join(' && ')} />;
}

function commandLine(words: readonly string[], project: string | undefined): string {
  const isNamed = project === undefined || !OF_PROJECT.has(words[0] ?? '');
  // Insert `--project` before `--`, because the later arguments belong to psql.
  const end = words.includes('--') ? words.indexOf('--') : words.length;
  const all = isNamed ? words : [...words.slice(0, end), '--project', project, ...words.slice(end)];
  return ['strata', ...all].map(quoteForShell).join(' ');
}

export function ShellCommand({ text }: { readonly text: string }) {
  // A line must not break at the hyphens of an option.
  const parts = text.split(/(?<= )(--[a-z-]+)/);
  return (
    <div class="command">
      <code tabIndex={0}>
        {parts.map((part, index) =>
          index % 2 === 0 ? (
            part
          ) : (
            <span key={index} class="unbroken">
              {part}
            </span>
          ),
        )}
      </code>
      <CopyButton text={text} label="Copy command" />
    </div>
  );
}
