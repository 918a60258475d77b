/** Formats the memory settings of a running compute, with their origins, as rows for `formatFields`. */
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

/** Returns no row unless the endpoint is active. */
export function describeBuffers(endpoint: Endpoint | undefined): [string, string][] {
  const buffers = endpoint?.compute_settings?.find(({ name }) => name === 'shared_buffers');
  return buffers === undefined ? [] : [['buffers', valueOf(buffers)]];
}

function valueOf({ value, source, note }: TunedSetting): string {
  return `${value} (${SOURCES[source] ?? source}${note === undefined ? '' : `; ${note}`})`;
}
