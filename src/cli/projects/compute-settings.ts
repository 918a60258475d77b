/** Formats an endpoint's suspend timeout, and the memory settings of its compute, as rows for `formatFields`. */
import type { TunedSetting } from '../../api/settings/endpoint-settings.ts';
import type { Endpoint } from '../../api/v2/endpoints.ts';

const SOURCES: Readonly<Record<TunedSetting['source'], string>> = {
  user: 'set by a user',
  size: 'from the compute size',
  data: 'from the size of the data',
  host: 'from the host',
  buffers: 'from shared_buffers',
};

export function describeSettings({ compute_settings: settings = [] }: Endpoint): [string, string][] {
  return settings.map((setting, index) => [index === 0 ? 'settings' : '', `${setting.name} = ${valueOf(setting)}`]);
}

export function describeTimeout({ suspend_timeout_seconds: seconds }: Endpoint): [string, string][] {
  return [['suspend', seconds > 0 ? `after ${seconds} s` : seconds < 0 ? 'never' : "after the platform's timeout"]];
}

/** Returns no row unless the endpoint is active. */
export function describeBuffers(endpoint: Endpoint | undefined): [string, string][] {
  const buffers = endpoint?.compute_settings?.find(({ name }) => name === 'shared_buffers');
  return buffers === undefined ? [] : [['buffers', valueOf(buffers)]];
}

function valueOf({ value, source, note }: TunedSetting): string {
  return `${value} (${SOURCES[source] ?? source}${note === undefined ? '' : `; ${note}`})`;
}
