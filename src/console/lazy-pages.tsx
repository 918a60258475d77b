/** Pages that are loaded on first use. */
import { lazy } from 'preact/compat';
import './history/history.css';
import './masks/masks.css';
import './merge/merge.css';
import './monitoring/monitoring.css';

export const ActivityPage = lazy(async () => (await import('./activity/activity-page.tsx')).ActivityPage);
export const AuditPage = lazy(async () => (await import('./operations/audit-page.tsx')).AuditPage);
export const BackupsPage = lazy(async () => (await import('./platform/backups-page.tsx')).BackupsPage);
export const ComparePage = lazy(async () => (await import('./compare/compare-page.tsx')).ComparePage);
export const DatabasesPage = lazy(async () => (await import('./databases/databases-page.tsx')).DatabasesPage);
export const HistoryPage = lazy(async () => (await import('./history/history-page.tsx')).HistoryPage);
export const MaskingPage = lazy(async () => (await import('./masks/masking-page.tsx')).MaskingPage);
export const MasksPage = lazy(async () => (await import('./masks/masks-page.tsx')).MasksPage);
export const MembersPage = lazy(async () => (await import('./members/members-page.tsx')).MembersPage);
export const MergePage = lazy(async () => (await import('./merge/merge-page.tsx')).MergePage);
export const RequestPage = lazy(async () => (await import('./merge/request-page.tsx')).RequestPage);
export const RequestsPage = lazy(async () => (await import('./merge/requests-page.tsx')).RequestsPage);
export const MergesPage = lazy(async () => (await import('./merge/merges-page.tsx')).MergesPage);
export const MonitoringPage = lazy(async () => (await import('./monitoring/monitoring-page.tsx')).MonitoringPage);
export const PlatformPage = lazy(async () => (await import('./platform/platform-page.tsx')).PlatformPage);
export const RulesPage = lazy(async () => (await import('./masks/rules-page.tsx')).RulesPage);
export const ShardsPage = lazy(async () => (await import('./shards/shards-page.tsx')).ShardsPage);
export const SnapshotsPage = lazy(async () => (await import('./snapshots/snapshots-page.tsx')).SnapshotsPage);
