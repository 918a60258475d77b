/** Checks what the Helm chart renders for GitOps tools, OpenShift, quotas, parent charts and Prometheus. */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { cpSync, mkdtempSync, readlinkSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, describe, test } from 'node:test';
import { CHART, find, type Manifest, pod, pods, renderChart, type Values } from '../test/clients/helm.ts';
import { noHelm, noPromtool } from '../test/clients/programs.ts';

const TRIAL = { trial: { enabled: true }, backup: { enabled: true, existingClaim: 'backups' } };
const PRODUCTION = { objectStore: { url: 's3://bucket/strata' }, metadata: { existingSecret: 'metadata' } };

describe('the Helm chart works with GitOps tools, OpenShift, quotas and Prometheus', { skip: noHelm }, () => {
  const directory = mkdtempSync(join(tmpdir(), 'strata-chart-'));
  after(() => rmSync(directory, { recursive: true }));
  const write = (name: string, content: unknown): void => writeFileSync(join(directory, name), JSON.stringify(content));

  test('the chart renders deterministically, and protects the keys from pruning', () => {
    const objects = renderChart(TRIAL);
    assert.deepEqual(renderChart(TRIAL), objects);
    assert.partialDeepStrictEqual(find(objects, 'Secret', 'keys').metadata.annotations, {
      'argocd.argoproj.io/sync-options': 'Prune=false,Delete=false',
      'kustomize.toolkit.fluxcd.io/prune': 'disabled',
    });
  });

  test('Argo CD and Flux may not delete the safekeepers, but helm uninstall may', () => {
    const objects = renderChart({ ...PRODUCTION, safekeeper: { groups: 2 } });
    const kept = objects.filter(({ kind, metadata }) =>
      /^(StatefulSet|Service) .*-safekeeper-/.test(`${kind} ${metadata.name}`),
    );
    assert.equal(kept.length, 8);
    for (const { metadata } of kept) {
      assert.deepEqual(metadata.annotations, {
        'argocd.argoproj.io/sync-options': 'Prune=false,Delete=false',
        'kustomize.toolkit.fluxcd.io/prune': 'disabled',
      });
    }
  });

  test('an immutable object blocks removing safekeeper groups, but not adding them', () => {
    const [one, three] = [1, 3].map((groups) => renderChart({ ...PRODUCTION, safekeeper: { groups } }));
    const violations = (before: Manifest[], next: Manifest[]) =>
      before
        .filter(({ immutable }) => immutable)
        .flatMap((old) => next.find(({ metadata }) => metadata.name === old.metadata.name) ?? [])
        .filter(({ immutable }) => !immutable)
        .map(({ metadata }) => metadata.name);
    assert.deepEqual(violations(three!, one!), ['strata-safekeeper-group-2-cannot-be-removed']);
    assert.deepEqual(violations(one!, three!), []);
  });

  test('the user and group IDs can be set, unset, or left to OpenShift', () => {
    const idsOf = (values: Values, ...args: string[]) => {
      const contexts = pods(renderChart({ ...TRIAL, ...values }, 'strata', args)).map(
        ({ spec }) => spec.securityContext,
      );
      return [
        ...new Set(contexts.map(({ runAsUser, runAsGroup, fsGroup }) => [runAsUser, runAsGroup, fsGroup].join())),
      ];
    };
    const onOpenShift = '--api-versions=security.openshift.io/v1';
    assert.deepEqual(idsOf({ podSecurityContext: { runAsUser: 1_000_680_000, fsGroup: null } }), ['1000680000,1000,']);
    assert.deepEqual(idsOf({}, onOpenShift), [',,']);
    assert.deepEqual(idsOf({ openShift: false }, onOpenShift), ['1000,1000,1000']);
    assert.match(JSON.stringify(find(renderChart({ ...TRIAL, openShift: true }), 'NetworkPolicy', 'compute')), /5353/);
  });

  test('every pod can have limits, as a quota requires', () => {
    const limited = { resources: { limits: { cpu: 1, memory: '1Gi' } } };
    const roles = { control: limited, proxy: limited, pageserver: limited, safekeeper: limited };
    const trial = { enabled: true, metadata: limited, objectStore: limited };
    for (const { spec } of pods(renderChart({ ...TRIAL, ...roles, trial }))) {
      assert.partialDeepStrictEqual(spec.containers[0], { resources: { limits: { cpu: 1 } } });
    }
  });

  test('a parent chart can switch the chart on and off', () => {
    const dependencies = [{ name: 'strata', version: '>=0.0.0', condition: 'strata.enabled' }];
    cpSync(CHART, join(directory, 'parent/charts/strata'), { recursive: true });
    write('parent/Chart.yaml', { apiVersion: 'v2', name: 'parent', version: '1.0.0', dependencies });
    const render = (enabled: boolean) =>
      renderChart({ global: { a: 'b' }, strata: { ...TRIAL, enabled } }, 'strata', [], join(directory, 'parent'));
    assert.deepEqual(render(true), renderChart(TRIAL));
    assert.deepEqual(render(false), []);
  });

  test('custom labels are set on all objects and pods, but not in selectors', () => {
    const labels = { commonLabels: { team: 'data' }, podLabels: { mesh: 'off' }, proxy: { podLabels: { mesh: 'on' } } };
    const objects = renderChart({ ...TRIAL, ...labels });
    for (const { metadata } of [...objects, ...pods(objects)]) assert.equal(metadata.labels['team'], 'data');
    for (const { metadata } of pods(objects)) {
      assert.equal(metadata.labels['mesh'], metadata.labels['app.kubernetes.io/component'] === 'proxy' ? 'on' : 'off');
    }
    const immutable = objects.map(({ spec }) => [spec?.['selector'], spec?.['volumeClaimTemplates']]);
    assert.doesNotMatch(JSON.stringify(immutable), /team|mesh/);
  });

  test("a role's affinity adds to the rule that separates the safekeepers of a group", () => {
    const nodeAffinity = { preferredDuringSchedulingIgnoredDuringExecution: [] };
    const podAntiAffinity = { requiredDuringSchedulingIgnoredDuringExecution: [{ topologyKey: 'rack' }] };
    const objects = renderChart({
      ...PRODUCTION,
      safekeeper: { groups: 2, affinity: { nodeAffinity, podAntiAffinity } },
    });
    for (const group of ['1', '2']) {
      const { affinity } = find(objects, 'StatefulSet', `safekeeper-${group}`).spec!.template!.spec;
      assert.partialDeepStrictEqual(affinity, { nodeAffinity });
      assert.deepEqual(JSON.stringify(affinity).match(/(?<="(topologyKey|strata\/group)":")[^"]+/g), [
        ...[group, 'kubernetes.io/hostname', 'rack'],
      ]);
    }
  });

  test("extraEnv replaces the chart's variable, and a role's extraEnv replaces both", () => {
    const name = 'STRATA_LOG_LEVEL';
    const own = { name, valueFrom: { secretKeyRef: { name: 'settings', key: 'level' } } };
    const objects = renderChart({ ...TRIAL, extraEnv: [{ name, value: 'warn' }], control: { extraEnv: [own] } });
    const variablesOf = (role: string) =>
      pod(objects, role).spec.containers[0]!.env!.filter((each) => each.name === name);
    assert.deepEqual([variablesOf('proxy'), variablesOf('control')], [[{ name, value: 'warn' }], [own]]);
  });

  test("only the control plane's pod gets the single sign-on settings and secret", () => {
    const oidc = {
      ...{ issuer: 'https://id.example.com', clientId: 'strata', existingSecret: 'sso', groupsClaim: 'teams' },
      ...{ roles: ['dba=admin', 'eng=shop:developer'], allowedDomains: ['example.com'] },
    };
    const api = { publicUrl: 'https://db.example.com', trustedProxies: ['10.1.0.0/16', '10.2.0.7'] };
    const objects = renderChart({ ...TRIAL, api, oidc });
    const { env } = pod(objects, 'control').spec.containers[0]!;
    const variables = env!.filter(({ name }) => /OIDC|PUBLIC|TRUSTED/.test(name));
    assert.deepEqual(variables, [
      { name: 'STRATA_PUBLIC_URL', value: 'https://db.example.com' },
      { name: 'STRATA_TRUSTED_PROXIES', value: '10.1.0.0/16,10.2.0.7' },
      { name: 'STRATA_OIDC_ALLOWED_DOMAINS', value: 'example.com' },
      { name: 'STRATA_OIDC_CLIENT_ID', value: 'strata' },
      { name: 'STRATA_OIDC_GROUPS_CLAIM', value: 'teams' },
      { name: 'STRATA_OIDC_ISSUER', value: 'https://id.example.com' },
      { name: 'STRATA_OIDC_ROLES', value: 'dba=admin,eng=shop:developer' },
      { name: 'STRATA_OIDC_CLIENT_SECRET', valueFrom: { secretKeyRef: { name: 'sso', key: 'client-secret' } } },
    ]);
    assert.equal(pods(objects).filter((each) => JSON.stringify(each).includes('OIDC')).length, 1);
    assert.throws(() => renderChart({ ...TRIAL, oidc }), /set oidc.issuer, oidc.clientId and api.publicUrl/);
  });

  test('the network policy blocks computes from the ranges in networkPolicy.privateRanges', () => {
    const privateRanges = ['2001:db8::/56', 'fd00::/8', '198.51.100.0/24'];
    const policy = find(renderChart({ ...TRIAL, networkPolicy: { privateRanges } }), 'NetworkPolicy', 'compute');
    assert.match(
      JSON.stringify(policy),
      /"198.51.100.0\/24"]}},{"ipBlock":{"cidr":"2000::\/3","except":\["2001:db8::\/56"]/,
    );
  });

  test('a failed backup is repeated in the same directory, and does not become the latest', () => {
    const job = find(renderChart(TRIAL), 'CronJob', 'backup').spec!.jobTemplate!.spec.template;
    const script = (job.spec.containers[0]!['command'] as string[]).at(-1)!.replace('/backups', directory);
    const backUp = (status: number): string => {
      const command = `(set -e; strata() { echo $2; return ${status}; }; ${script}); true`;
      const written = execFileSync('sh', ['-c', command], { env: { ...process.env, KEEP: '2' }, encoding: 'utf8' });
      return `${written.trim()} ${readlinkSync(join(directory, 'latest'))}`;
    };
    assert.deepEqual([0, 1, 1, 0, 0].map(backUp), ['1 1', '2 1', '2 1', '2 2', '1 1']);
  });

  test('each alert fires for its own release, and none for a healthy one', { skip: noPromtool }, () => {
    const monitoring = { serviceMonitor: { enabled: true, existingSecret: 'key' }, prometheusRule: { enabled: true } };
    const backup = { ...TRIAL.backup, url: 's3://backups' };
    const { spec } = find(renderChart({ ...TRIAL, ...monitoring, backup }), 'PrometheusRule', 'alerts');
    const own = '{namespace="db", service="strata-api"}';
    const job = '{namespace="db", cronjob="strata-backup"}';
    // Each case has an alert's name, the time series that the alert watches, and that series' values when healthy and
    // when unhealthy.
    const cases = [
      ['StrataControlDown', `strata_spare_pods${own}`, '3x30', '_x30'],
      ['StrataNoSparePods', `strata_spare_pods${own}`, '3x30', '0x30'],
      ['StrataProcessDown', `strata_process_up${own}`, '1x30', '0x30'],
      ['StrataNodeProblem', `strata_node_problem${own}`, '_x30', '1x30'],
      ['StrataNotRedundant', `strata_cluster_redundant${own}`, '1x30', '0x30'],
      ['StrataComputeHung', `strata_compute_hangs_total${own}`, '1x30', '0+1x30'],
      ['StrataObjectStoreFailing', `strata_object_store_failing${own}`, '0x30', '1x30'],
      ['StrataObjectStoreBehind', `strata_object_store_delay_seconds${own}`, '2x30', '60x30'],
      ['StrataTimelineStopped', `strata_timelines_stopped${own}`, '0x30', '1x30'],
      ['StrataWalLagHigh', `strata_wal_lag_max_bytes${own}`, '1000x30', '1000000000x30'],
      ['StrataReplicaLagHigh', `strata_replica_lag_bytes${own}`, '1000x30', '1000000000x30'],
      ['StrataMaskedRefreshStopped', `strata_masked_refresh_stopped${own}`, '0x30', '1x30'],
      ['StrataFollowRetainsWal', `strata_follow_retained_wal_bytes${own}`, '1000x30', '9000000000x30'],
      ['StrataFollowNearSlotLimit', `strata_follow_safe_wal_bytes${own}`, '20000000000x30', '500x30'],
      ['StrataFollowInterrupted', `strata_follow_stopped${own}`, '0x30', '1x30'],
      ['StrataOverloaded', `strata_event_loop_delay_seconds_sum${own}`, '0+1x30', '0+30x30'],
      ['StrataWakesRejected', `strata_pod_wakes_rejected_total${own}`, '5x30', '0+1x30'],
      ['StrataDrillFailing', `strata_drill_failing${own}`, '0x30', '1x30'],
      ['StrataWritesAfterCutover', `strata_follow_late_writes${own}`, '0x30', '1x30'],
      ['StrataBucketBackupFailing', `strata_backup_failing${own}`, '0x30', '1x30'],
      ['StrataBackupFailing', `kube_cronjob_status_last_successful_time${job}`, '200x30', '50x30'],
    ] as const;
    const scenario = (failing?: (typeof cases)[number]) => ({
      interval: '1m',
      input_series: Object.entries({
        ...Object.fromEntries(cases.map(([, series, healthy]) => [series, healthy])),
        [`kube_cronjob_status_last_schedule_time${job}`]: '100x30',
        [`strata_object_store_interval_seconds${own}`]: '5x30',
        'strata_process_up{namespace="other", service="strata-api"}': '0x30',
        ...(failing && { [failing[1]]: failing[3] }),
      }).map(([series, values]) => ({ series, values })),
      promql_expr_test: [
        {
          ...{ expr: 'count by (alertname) (ALERTS{alertstate="firing"})', eval_time: '20m' },
          exp_samples: failing ? [{ labels: `{alertname="${failing[0]}"}`, value: 1 }] : [],
        },
      ],
    });
    write('rules.json', spec);
    write('tests.json', { rule_files: ['rules.json'], tests: [scenario(), ...cases.map(scenario)] });
    assert.equal(JSON.stringify(spec).match(/"alert"/g)!.length, cases.length);
    assert.match(
      execFileSync('promtool', ['test', 'rules', 'tests.json'], { cwd: directory, encoding: 'utf8' }),
      /SUCCESS/,
    );
  });
});
