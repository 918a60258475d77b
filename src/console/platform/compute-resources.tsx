/** The memory and disk space that computes use, against their limits. */
import { useQuery } from '@tanstack/preact-query';
import type { ComputeResources } from '../../api/v2/monitoring.ts';
import { formatBytes, formatCount } from '../../base/format.ts';
import { api } from '../api.ts';
import { Failure } from '../parts/notice.tsx';

export function ResourceUse() {
  const { data, error } = useQuery({
    queryKey: ['samples', 'compute_resources'],
    queryFn: ({ signal }) => api.request('GET /compute_resources', { signal }),
  });
  return (
    <section class="part">
      <h2>Computes</h2>
      {error !== null && <Failure error={error} />}
      {data !== undefined && <ResourceTable {...data} />}
    </section>
  );
}

function ResourceTable({ memory, caches }: ComputeResources) {
  const rows = [
    {
      name: 'Disk caches',
      used: caches.shared_size + caches.private_size,
      limit: caches.limit_size,
      details: `${formatBytes(caches.shared_size)} shared, ${formatBytes(caches.private_size)} private`,
    },
    {
      name: 'Reserved memory',
      used: memory.reserved_size,
      limit: memory.limit_size,
      details: [
        `${formatBytes(memory.used_size)} in use`,
        formatCount(memory.waiting_wake_count, 'waiting wake'),
        formatCount(memory.early_suspend_count, 'early suspend'),
        formatCount(memory.rejected_wake_count, 'rejected wake'),
      ].join(', '),
    },
  ];
  return (
    <div class="scroll" tabIndex={0}>
      <table>
        <thead>
          <tr>
            <th>Resource</th>
            <th class="number">Size</th>
            <th class="number">Limit</th>
            <th>Usage</th>
            <th>Details</th>
          </tr>
        </thead>
        <tbody>
          {rows.map(({ name, used, limit, details }) => (
            <tr key={name}>
              <td>{name}</td>
              <td class="number">{formatBytes(used)}</td>
              <td class="number">{formatBytes(limit)}</td>
              <td>
                <meter value={used} max={limit} aria-label={name} />
              </td>
              <td>{details}</td>
            </tr>
          ))}
        </tbody>
      </table>
    </div>
  );
}
