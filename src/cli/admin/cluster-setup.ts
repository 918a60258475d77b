/** `strata cluster init | load | recover | join | token`. */
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { Argument, Command, InvalidArgumentError, Option } from 'commander';
import {
  CLUSTER_ROLES,
  type ClusterRole,
  type ClusterTools,
  type HostOptions,
  type HostReport,
  NODE_ROLES,
  type TokenPurpose,
} from '../../api/cluster-options.ts';
import { API_KEY_FILE_NAME } from '../../api/control.ts';
import type { ServiceAddress } from '../../api/process-config.ts';
import { CliError } from '../../base/cli-error.ts';
import { formatFields } from '../../base/format.ts';
import { readKeyFile } from '../../base/trust/recovery-key-file.ts';
import { terminalAsk } from '../client/ask.ts';
import { type CliContext, type CommonOptions, outputOption, show } from '../client/context.ts';
import { helpText } from '../client/help.ts';
import { ignoredYesOption, riskOption, withConsent } from '../client/consent.ts';
import { notEmpty } from '../client/numbers.ts';
import { reportText } from './recovery-text.ts';
import { controlAddresses, dataDirOption, proxyAddressOption, readToken } from './run.ts';
import { domainOption, encryptOption, noEncryptOption, refusePassword } from './start.ts';

const SAVE_RECOVERY_KEY =
  'a lost cluster needs it: save the output of "strata recovery-key show" on another machine, ' +
  'and run "strata recovery-key confirm --key-file FILE"';

interface HostFlags extends CommonOptions {
  readonly host?: string;
  readonly roles?: readonly ClusterRole[];
  readonly foreground?: boolean;
  readonly dataDir?: string;
}

interface InitFlags extends HostFlags {
  readonly state?: string;
  readonly objectStore: string;
  readonly encrypt?: boolean;
  readonly keyFile?: string;
  readonly acceptTakeover?: true;
  readonly acceptLoss?: true;
  readonly domain?: string;
  readonly proxyAddress?: ServiceAddress;
}

export function setupCommands(context: CliContext, tools: ClusterTools): Command[] {
  return [initCommand, loadCommand, recoverCommand, joinCommand, tokenCommand].map((make) => make(context, tools));
}

function tokenCommand(context: CliContext, tools: ClusterTools): Command {
  return new Command('token')
    .description('print a token with which hosts, or nodes of one role, can join during the next 24 hours')
    .addArgument(
      new Argument('<role>', '"host" for "cluster join", or the role for "strata run"').choices([
        'host',
        ...NODE_ROLES,
      ]),
    )
    .addOption(dataDirOption('data directory of a control plane'))
    .addHelpText('after', helpText('cluster token host --data-dir /var/lib/strata-control'))
    .action(async (role: TokenPurpose, { dataDir }: { dataDir: string }) =>
      context.print(await tools.token(dataDir, role)),
    );
}

function initCommand(context: CliContext, tools: ClusterTools): Command {
  const command = new Command('init')
    .description('create a cluster; with --host, also start the roles of this host and print the line that adds others')
    .addHelpText('after', helpText('cluster init --host 10.0.0.1 --object-store s3://strata'));
  return withSetup(command.addOption(encryptOption()).addOption(noEncryptOption()), context, tools);
}

function loadCommand(context: CliContext, tools: ClusterTools): Command {
  const command = new Command('load')
    .description('create a new cluster from a backup of one machine or of a cluster')
    .argument('<backup>', 'directory that "strata backup" has written', notEmpty)
    .addHelpText('after', helpText('cluster load /mnt/backup --host 10.0.0.1 --object-store s3://strata'));
  return withSetup(command.addOption(encryptOption()).addOption(noEncryptOption()), context, tools);
}

function recoverCommand(context: CliContext, tools: ClusterTools): Command {
  const command = new Command('recover')
    .description('create a new cluster from the bucket of a lost cluster or machine')
    .requiredOption('--key-file <file>', 'file that contains the recovery key; - reads standard input', notEmpty)
    .addOption(riskOption('accept_takeover'))
    .addOption(ignoredYesOption())
    .option('--accept-loss', 'continue if objects are corrupt or missing, and abandon the data that needs them')
    .addHelpText('after', helpText('cluster recover --host 10.0.0.1 --object-store s3://db --key-file key'));
  return withSetup(command, context, tools, 'bucket of the lost platform');
}

function joinCommand(context: CliContext, tools: ClusterTools): Command {
  const command = new Command('join')
    .description('add this host to a cluster and start its roles, with the token in STRATA_JOIN_TOKEN')
    .argument('<control>', 'addresses of control planes, separated by commas; one must be the leader', parseControl)
    .option('--host <address>', 'address of this host (default: the one from which it reaches the leader)', notEmpty)
    .option('--join-token-file <file>', 'file with the token from "strata cluster token host"', notEmpty);
  return withHostOptions(command, 'with --foreground, the directory for the files of all roles')
    .addOption(outputOption())
    .addHelpText('after', helpText('cluster join 10.0.0.1 --roles agent,proxy'))
    .action((control: readonly ServiceAddress[], flags: HostFlags & { readonly joinTokenFile?: string }) => {
      const { host, joinTokenFile: file } = flags;
      const joinToken = file ? readToken(file) : context.environment['STRATA_JOIN_TOKEN'] || undefined;
      return tools.join({ ...hostOptions(command), host, control, joinToken }, (done) =>
        showHost(context, flags, done),
      );
    });
}

function withSetup(
  command: Command,
  context: CliContext,
  tools: ClusterTools,
  bucket = 'empty bucket or prefix',
): Command {
  command
    .option(
      '--host <address>',
      'address of this host; without it, only the keys and the metadata are created',
      notEmpty,
    )
    .option('--state <url>', 'empty Postgres database for the metadata (default: STRATA_STATE)', notEmpty)
    .addOption(
      new Option('--object-store <url>', `${bucket}, as s3://bucket/prefix?endpoint=…`)
        .env('STRATA_OBJECT_STORE')
        .makeOptionMandatory(),
    )
    .addOption(domainOption())
    .addOption(proxyAddressOption());
  return withHostOptions(command, 'without --host, the directory of the control plane; with --foreground, of all roles')
    .addOption(outputOption())
    .action(async () => {
      const flags = command.opts<InitFlags>();
      const [backup] = command.args;
      const { host, dataDir, objectStore, domain, proxyAddress, state = context.environment['STRATA_STATE'] } = flags;
      if (flags.state !== undefined) refusePassword(flags.state);
      if (!state) throw new CliError('a cluster keeps its metadata in Postgres: set STRATA_STATE or --state', 2);
      const recovery = flags.keyFile && {
        recoveryKey: await readKeyFile(flags.keyFile),
        acceptsTakeover: flags.acceptTakeover === true,
        acceptsDamage: flags.acceptLoss === true,
      };
      const cluster = {
        state,
        objectStore,
        domain,
        backup,
        ...(recovery && { recovery }),
        encrypts: flags.encrypt,
      };
      const onCreated = async (file: string) => (recovery || !existsSync(file) ? undefined : askToSave(context, file));
      if (host !== undefined) {
        const options = { ...cluster, ...hostOptions(command), host, proxyAddress, onCreated };
        return tools.initHost(options, (done) => showHost(context, flags, done));
      }
      const hasHostFlags = flags.roles || flags.foreground || command.getOptionValueSource('proxyAddress') === 'cli';
      if (hasHostFlags) throw new CliError('--roles, --foreground and --proxy-address need --host', 2);
      if (dataDir === undefined)
        throw new CliError('set --host to set up this host, or --data-dir for only the keys', 2);
      const {
        apiKeyFile,
        certificateFile,
        recoveryKeyFile,
        recovery: report,
      } = await withConsent(flags.acceptTakeover === true, (acceptsTakeover) =>
        tools.init({ ...cluster, ...(recovery && { recovery: { ...recovery, acceptsTakeover } }), dataDir }),
      );
      if (terminalAsk() !== undefined) await onCreated(recoveryKeyFile);
      // With --host, the operator sees only the standard error of this step.
      if (report !== undefined && flags.output !== 'json') context.printError(`${reportText(report)}\n`);
      const files = { api_key_file: apiKeyFile, certificate_file: certificateFile, recovery_key_file: recoveryKeyFile };
      show(context, flags, { ...files, recovery: report }, () =>
        formatFields([
          ['API key', apiKeyFile],
          ['CA certificate', certificateFile],
          ['recovery key', SAVE_RECOVERY_KEY],
          ['next step', `strata run control --data-dir ${dataDir} --host ADDRESS`],
        ]),
      );
    });
}

/** On a terminal, the set-up continues only when the operator has saved the key. A log must never get the key. */
async function askToSave({ printError }: CliContext, file: string): Promise<void> {
  const ask = terminalAsk();
  const need = 'If the cluster is lost, nothing can be recovered without its recovery key.';
  if (ask === undefined) return printError(`${need} Copy ${file} to another machine now.`);
  printError(`${need} Save it outside the cluster now:\n\n${await readKeyFile(file)}\n`);
  if ((await ask('Type saved to continue: ')).trim() === 'saved') return;
  throw new CliError(`the cluster was created, but not started: save ${file} on another machine before you start it`);
}

function withHostOptions(command: Command, dataDirDescription: string): Command {
  return command
    .option('--roles <roles>', `roles of this host, separated by commas (default: ${CLUSTER_ROLES.join()})`, parseRoles)
    .option('--foreground', 'run the roles as children of this process, instead of installing systemd units')
    .addOption(dataDirOption(dataDirDescription).makeOptionMandatory(false));
}

function hostOptions(command: Command): HostOptions {
  const { roles, foreground, dataDir } = command.opts<HostFlags>();
  if (foreground && dataDir === undefined) throw new CliError('--foreground needs --data-dir', 2);
  if (!foreground && command.getOptionValueSource('dataDir') === 'cli') {
    throw new CliError('systemd keeps the data in /var/lib/strata-ROLE: remove --data-dir, or add --foreground', 2);
  }
  return { roles, foregroundDir: foreground ? dataDir : undefined };
}

function showHost(context: CliContext, flags: HostFlags, report: HostReport): void {
  const { host, roles, configDir, controlDir, missing, joinCommand: line } = report;
  const [apiKeyFile, certificateFile] = [API_KEY_FILE_NAME, 'tls/cert.pem'].map(
    (name) => controlDir && join(controlDir, name),
  );
  const json = {
    ...{ host, roles, config_directory: configDir, waiting_for: missing },
    ...{ api_key_file: apiKeyFile, certificate_file: certificateFile, join_command: line },
  };
  show(context, flags, json, () => {
    const fields = {
      ...{ host, roles: roles.join(', '), configuration: configDir },
      ...{ 'API key': apiKeyFile, 'CA certificate': certificateFile },
      ...{ 'recovery key': controlDir && SAVE_RECOVERY_KEY, 'waiting for': missing.join(', ') },
    };
    const table = formatFields(
      Object.entries(fields).flatMap(([name, value]) => (value ? [[name, value] as const] : [])),
    );
    if (line === undefined) return table;
    return `${table}\n\nRun this line on each other host within 24 hours. Keep it secret.\n\n${line}`;
  });
}

function parseRoles(text: string): ClusterRole[] {
  const names = text.split(',').map((name) => name.trim());
  const roles = CLUSTER_ROLES.filter((role) => names.includes(role));
  if (roles.length === new Set(names).size) return roles;
  throw new InvalidArgumentError(`Each role must be one of ${CLUSTER_ROLES.join(', ')}.`);
}

/**
 * Parses control plane addresses. If the user passed a join token by mistake, throws an error that omits it. The
 * address parser's error would print the secret token.
 */
function parseControl(text: string): ServiceAddress[] {
  if (!text.startsWith('strata-join-')) return controlAddresses(text);
  throw new CliError('the argument must be the address of a control plane: put the token in STRATA_JOIN_TOKEN', 2);
}
