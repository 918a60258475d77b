/** `strata drills schedule`: makes the platform try its own recovery regularly. */
import { Command } from 'commander';
import { type CliContext, type CommonOptions, openPlatform, platformCommand, show } from '../client/context.ts';
import { describeSchedule } from '../admin/copy-text.ts';
import { type CommandHelp, helpText } from '../client/help.ts';
import { interval } from '../client/numbers.ts';

const HELP: CommandHelp = {
  notes: `
The control plane runs each drill beside the platform, as "strata recover
--drill" would. The first begins at once, unless a recovery was tried within the
interval. "strata status" shows the last result.`,
  examples: ['strata drills schedule 7d', 'strata drills schedule none'],
};

export function drillsCommand(context: CliContext): Command {
  const schedule = platformCommand('schedule', 'try a recovery from the object store at an interval', HELP)
    .argument('<interval>', 'time between drills, such as 7d, or none', (text) =>
      text === 'none' ? text : interval('365d')(text),
    )
    .action(async (given: number | 'none', options: CommonOptions) => {
      const body = { interval_seconds: given === 'none' ? null : given / 1000 };
      const set = await openPlatform(context, options).api.request('PUT /drill_schedule', { body });
      show(context, options, set, () => describeSchedule(set.interval_seconds));
    });
  return new Command('drills')
    .description('schedule recovery drills')
    .addHelpText('after', helpText('drills schedule 7d'))
    .addCommand(schedule);
}
