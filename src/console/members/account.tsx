/** The part of the header that names the signed-in user, and signs them out. */
import { useAccess } from '../access.ts';
import { api, useApi } from '../api.ts';
import { forgetKey } from '../session.ts';

export function Account() {
  const { principal } = useAccess();
  const name = useApi('GET /users/me', {}).data?.name;
  if (principal === undefined) return null;
  const signOut = async () => {
    // Forget the key even if the platform is unreachable, so that the next person at this browser cannot use it.
    await api.request('DELETE /api_keys/:key', { key: String(principal.key_id) }).catch(() => {});
    forgetKey();
    location.reload();
  };
  return (
    <span>
      {principal.user_id !== undefined && `${name ?? ''} `}
      <button type="button" class="small" onClick={() => void signOut()}>
        Sign out
      </button>
    </span>
  );
}
