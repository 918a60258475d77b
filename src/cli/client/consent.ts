/** The flags and the question with which a user accepts the risks of an operation (api/access/risks.ts). */
import { type Command, Option } from 'commander';
import {
  type Acceptance,
  describeRisks,
  flagOf,
  flagsOf,
  kindOf,
  type Risk,
  RISK_NAMES,
  type RiskName,
  risksOf,
} from '../../api/access/risks.ts';
import { CliError } from '../../base/cli-error.ts';
import { publicCode } from '../../base/errors.ts';
import { quoteForShell } from '../../base/format.ts';
import { type Ask, terminalAsk } from './ask.ts';
import { printable } from './follow-text.ts';

export function riskOption(name: RiskName): Option {
  const { help, argument } = kindOf(name);
  if (argument === undefined) return new Option(flagOf(name), help);
  return new Option(`${flagOf(name)} <${argument}>`, `${help} (repeatable)`).argParser(
    (subject, earlier?: readonly string[]) => [...(earlier ?? []), subject],
  );
}

/** Adds the flags of all risks, hidden, because the server decides which risks a command has. */
export function withHiddenRisks(command: Command): Command {
  for (const name of RISK_NAMES) command.addOption(riskOption(name).hideHelp());
  return command;
}

/** Shows the flags of these risks in the help of a command that calls a platform. */
export function withRisks(command: Command, ...names: readonly RiskName[]): Command {
  for (const name of names) command.options.find(({ long }) => long === flagOf(name))!.hideHelp(false);
  return command;
}

/** For a command that has no confirmation, but to which scripts pass `--yes`. */
export function ignoredYesOption(): Option {
  return new Option('--yes').hideHelp();
}

/** Runs an operation that calls no platform, and has one risk. Repeats it if the user accepts that risk when asked. */
export async function withConsent<T>(isAccepted: boolean, run: (isAccepted: boolean) => Promise<T>): Promise<T> {
  try {
    return await run(isAccepted);
  } catch (error) {
    const risks = risksOf(error);
    if (risks === undefined) throw error;
    await askConsent(risks, terminalAsk());
    return run(true);
  }
}

/** Returns the risks that a command's parsed options accept. */
export function acceptanceOf(options: object): Acceptance {
  const entries = RISK_NAMES.map((name) => [name, Reflect.get(options, riskOption(name).attributeName()) as unknown]);
  return Object.fromEntries(entries.filter(([, value]) => value !== undefined)) as Acceptance;
}

/** Asks the user to accept risks. Without a terminal, throws an error that names the flags to add. */
export async function askConsent(risks: readonly Risk[], ask: Ask): Promise<void> {
  const described = describeRisks(risks).split('\n').map(printable).join('\n');
  const code = publicCode('risk-not-accepted');
  if (ask === undefined) {
    const flags = printable(flagsOf(risks).map(quoteForShell).join(' '));
    throw new CliError(`${described}\nto accept that, repeat the command with ${flags}`, 1, {
      code,
      answer: { risks },
    });
  }
  const answer = await ask(`${described}\nType yes to accept that: `);
  if (answer.trim().toLowerCase() !== 'yes') throw new CliError('the risk was not accepted', 1, { code });
}
