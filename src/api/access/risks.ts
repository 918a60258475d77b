/**
 * The known risks of operations. The server rejects such an operation until the request accepts each risk by its name
 * (control/core/consent.ts). The name is a top-level field of the request's body, and in kebab case a flag of the CLI.
 * docs/reference/risks.md has the same table for users.
 */
import { StrataError } from '../../base/errors.ts';

export interface RiskKind {
  /** The help of the flag, which says what the caller accepts. */
  readonly help: string;
  /** What the subjects are, such as `column`. A request must then list each subject that it accepts. */
  readonly argument?: string;
}

export const RISKS = {
  accept_connected_writers: {
    help: 'cut over without waiting for sessions of the source, whose later writes are lost',
  },
  accept_exposed: { help: 'let the masked branch show real values of this column, table or option', argument: 'name' },
  accept_included: { help: 'copy this table, which was excluded under another name or parent', argument: 'table' },
  accept_known_passwords: { help: "keep production's passwords, although the user or key can still use them" },
  accept_lockout: { help: 'continue although other users or keys lose the access that they are using' },
  accept_loss: { help: 'continue although the operation loses what its preview or its error names' },
  accept_mixed_moments: { help: 'copy a followed branch although some data is from another moment of its source' },
  accept_new_passwords: { help: 'replace passwords of this branch that applications can be using', argument: 'id' },
  accept_notes: { help: 'cut over although the branch lacks what the notes of its status name' },
  accept_open_rows: { help: 'let developers and project keys read the rows' },
  accept_other_commits: { help: 'revert although that also undoes or omits other commits of the followed source' },
  accept_other_locale: {
    help: "use the closest locale if the platform lacks the source's, although results can differ",
  },
  accept_replaced: { help: 'confirm that the rules still fit after columns or tables were renamed or replaced' },
  accept_takeover: { help: 'permanently replace the previous platform, although it may still be running' },
  accept_unlimited_wal: { help: "follow although the slot's WAL can fill the disk of the source" },
  accept_unsaved_key: { help: 'encrypt the backup although no saved copy of the recovery key is confirmed' },
  confirm_unreverted: { help: 'confirm that no earlier script has reverted these rows' },
  confirm_unverified: { help: 'confirm the changes that Strata could not verify' },
  rotate_passwords: { help: "also replace production's passwords; applications then need new connection strings" },
} as const satisfies Readonly<Record<string, RiskKind>>;

export type RiskName = keyof typeof RISKS;
export const RISK_NAMES = Object.keys(RISKS) as readonly RiskName[];

export interface Risk {
  readonly name: RiskName;
  /** What can go wrong in this case, and how to avoid it. */
  readonly message: string;
  /** Tells this case from others of the same name. */
  readonly subject?: string;
}

/** For each accepted risk, its accepted subjects. True accepts every case of a risk that has no `argument`. */
export type Acceptance = { readonly [Name in RiskName]?: boolean | readonly string[] | undefined };

export class RiskError extends StrataError {
  readonly risks: readonly Risk[];

  constructor(risks: readonly Risk[]) {
    const fields = JSON.stringify(accept({}, risks));
    super('risk-not-accepted', `${describeRisks(risks)}\nto accept that, add ${fields} to the body of the request`);
    this.risks = risks;
  }
}

export function isAccepted(acceptance: Acceptance, { name, subject }: Risk): boolean {
  const accepted = acceptance[name];
  if (typeof accepted === 'object') return subject !== undefined && accepted.includes(subject);
  return accepted === true && kindOf(name).argument === undefined;
}

/** Returns an acceptance that also has exactly these cases. */
export function accept(acceptance: Acceptance, risks: readonly Risk[]): Acceptance {
  const result = { ...acceptance };
  for (const { name, subject } of risks) {
    const earlier = result[name];
    result[name] = subject === undefined || [...(typeof earlier === 'object' ? earlier : []), subject];
  }
  return result;
}

export function describeRisks(risks: readonly Risk[]): string {
  return [...new Set(risks.map(({ message }) => message))].join('\n');
}

export function kindOf(name: RiskName): RiskKind {
  return RISKS[name];
}

export function flagOf(name: RiskName): string {
  return `--${name.replaceAll('_', '-')}`;
}

/** Returns the words of a command line that accept these risks. */
export function flagsOf(risks: readonly Risk[]): string[] {
  return Object.entries(Object.groupBy(risks, ({ name }) => name)).flatMap(([name, cases]) => {
    const flag = flagOf(name as RiskName);
    if (kindOf(name as RiskName).argument === undefined) return flag;
    return [...new Set(cases.map(({ subject }) => subject!))].flatMap((subject) => [flag, subject]);
  });
}

/** Returns the risks for which an operation was rejected. The clients' errors have the API's response as `answer`. */
export function risksOf(error: unknown): readonly Risk[] | undefined {
  if (error instanceof RiskError) return error.risks;
  return (error as { readonly answer?: { readonly risks?: readonly Risk[] } } | undefined)?.answer?.risks;
}
