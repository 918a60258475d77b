/**
 * Notices a `post-checkout` hook that has lost the line of `strata dev`, because a program or a checkout has replaced
 * the file. Before git runs that hook, it writes the index or creates a branch, and runs a hook for either event.
 */
export const GUARD_HOOKS = ['post-index-change', 'reference-transaction'];
export const GUARD_START = '#!/bin/sh\n# Written by "strata dev --install-hook".\n';

interface Guarded {
  /** The hook is intact if it has one of these names. */
  readonly names: readonly string[];
  /** Sets `s` to the path of the script that switches the database. */
  readonly find: string;
  /** The line to restore, which has no single quote. Undefined if git may track the hook. */
  readonly line: string | undefined;
}

/** The script always succeeds, because git would otherwise reject the change of a reference. */
export function guardScript({ names, find, line }: Guarded): string {
  const restore = `if [ ! -L "$hook" ] && { [ ! -e "$hook" ] || { [ -x "$hook" ] && is_shell; }; }; then
  { head -n 1 "$hook" 2>/dev/null | grep . || echo '#!/bin/sh'; printf '%s\\n' '${line}'
    [ ! -e "$hook" ] || tail -n +2 "$hook"; } >"$hook.$$" && chmod +x "$hook.$$" && mv -f "$hook.$$" "$hook" && exit 0
fi`;
  return `${GUARD_START}case $1 in 0 | 1 | committed) ;; *) exit 0 ;; esac
hook="\${0%/*}/post-checkout"
grep -qs ${names.map((name) => `-e ${name}`).join(' ')} "$hook" && [ -x "$hook" ] && exit 0
${find}; [ -f "$s" ] || exit 0
is_shell() { head -n 1 "$hook" | grep -Eq '^#!.*[/ ](ba|da|k|z)?sh( |$)'; }
${line === undefined ? '' : restore}
# Git has changed the working tree, or has created a branch.
if [ "$1" = 1 ] || { [ "$1" = committed ] && grep -q '^0* 0*[1-9a-f][0-9a-f]* refs/heads/'; }; then
  echo "strata: $hook does not switch the database: run \\"strata dev\\" after a checkout" >&2
fi
exit 0
`;
}
