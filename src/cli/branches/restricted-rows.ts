/** The options of commands that can give restricted rows to an open branch. The server decides what needs consent. */
import type { Command } from 'commander';
import { ignoredYesOption, withRisks } from '../client/consent.ts';

export interface OpeningOptions {
  readonly open?: true;
}

export function withRowRisks(command: Command): Command {
  return withRisks(command, 'accept_lockout', 'accept_new_passwords', 'accept_open_rows').addOption(ignoredYesOption());
}

export function withOpening(command: Command): Command {
  return withRowRisks(command).option('--open', 'keep the receiving branch open although it gets restricted rows');
}
