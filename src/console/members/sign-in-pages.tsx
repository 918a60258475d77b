/** The pages outside the console proper: signing in, accepting an invitation, and approving `strata login`. */
import { useQuery } from '@tanstack/preact-query';
import type { ComponentChildren } from 'preact';
import { useState } from 'preact/hooks';
import { installCommand, loginCommand } from '../../api/access/client-setup.ts';
import { api } from '../api.ts';
import { Command, ShellCommand } from '../parts/command.tsx';
import { Failure, Loading } from '../parts/notice.tsx';
import { beginSingleSignOn, callSignIn, keepSession, linkValue } from '../session.ts';

/** The page for a visitor who is not signed in. `problem` is the reason why a sign-in failed. */
export function SignInPage({ problem }: { readonly problem: unknown }) {
  const ssoOrigin = useSsoOrigin();
  return (
    <Frame>
      {problem !== undefined && <Failure error={problem} />}
      {linkValue('login') !== undefined && <p>Sign in first, and then approve the login of the CLI.</p>}
      {ssoOrigin !== undefined && (
        <ActionButton isPrimary onAct={() => beginSingleSignOn(ssoOrigin, undefined)}>
          Sign in with single sign-on
        </ActionButton>
      )}
      <p>
        To sign in{ssoOrigin !== undefined && ' without it'}, run this command and open the single-use link that it
        prints:
      </p>
      <Command words={['console']} />
      <p class="quiet">If your CLI has no access yet, ask a maintainer for an invitation link.</p>
      <p>To install the CLI, run this command. It needs Node 26 or later.</p>
      <InstallCommand />
    </Frame>
  );
}

/** Opening an invitation does not use it up, because mail scanners and chat previews open links too. */
export function InvitationPage({ code }: { readonly code: string }) {
  const ssoOrigin = useSsoOrigin();
  const { data, error } = useQuery({
    queryKey: ['invitation'],
    queryFn: () => callSignIn('/console/invitation', { code }),
    retry: false,
  });
  const accept = async () => {
    keepSession(await callSignIn('/console/invitation/accept', { code }));
    location.replace(location.pathname);
  };
  if (error !== null) return <SignInPage problem={error} />;
  if (data === undefined) return <Loading />;
  return (
    <Frame>
      <p>
        You are invited as <strong>{data.name}</strong>. This link works once.
      </p>
      {ssoOrigin !== undefined && (
        <ActionButton isPrimary onAct={() => beginSingleSignOn(ssoOrigin, code)}>
          Accept with single sign-on
        </ActionButton>
      )}
      <ActionButton isPrimary={ssoOrigin === undefined} onAct={accept}>
        Accept invitation
      </ActionButton>
      <p>To install the CLI and sign it in instead of this browser, run these commands. They need Node 26 or later.</p>
      <InstallCommand />
      <ShellCommand text={loginCommand(location.href)} />
    </Frame>
  );
}

export function LoginApprovalPage({ code }: { readonly code: string }) {
  const [isApproved, setIsApproved] = useState(false);
  const { data, error } = useQuery({
    queryKey: ['login'],
    queryFn: () => Promise.all([api.request('GET /logins/:code', { code }), api.request('GET /users/me/access')]),
  });
  const me = useQuery({ queryKey: ['me'], queryFn: () => api.request('GET /users/me') }).data;
  const approve = async () => {
    await api.request('POST /logins/:code/approve', { code });
    setIsApproved(true);
  };
  return (
    <Frame>
      {error !== null && <Failure error={error} />}
      {isApproved && <p role="status">The login is approved. You can return to your terminal.</p>}
      {!isApproved && data !== undefined && me !== undefined && (
        <>
          <p>
            A machine at {data[0].login.address}, which calls itself {data[0].login.host}, asks for a key with all
            rights of <strong>{data[1].principal.user_id === undefined ? 'an admin' : me.name}</strong>.
          </p>
          <p>
            Approve only if you have just run <code>strata login</code> yourself, and your terminal shows the code{' '}
            <strong>{code}</strong>.
          </p>
          <ActionButton isPrimary onAct={approve}>
            Approve login
          </ActionButton>
        </>
      )}
      <a href="/">Go to the console</a>
    </Frame>
  );
}

function InstallCommand() {
  const options = useSignInOptions();
  return options === undefined ? null : (
    <ShellCommand text={installCommand(location.origin, options.root_certificate)} />
  );
}

function useSsoOrigin(): string | undefined {
  return useSignInOptions()?.sso_origin;
}

function useSignInOptions() {
  return useQuery({ queryKey: ['sign-in'], queryFn: () => callSignIn('/console/sign-in/options', {}) }).data;
}

function Frame({ children }: { readonly children: ComponentChildren }) {
  return (
    <main class="signed-out">
      <h1>Strata</h1>
      {children}
    </main>
  );
}

interface ActionButtonProps {
  readonly isPrimary: boolean;
  readonly onAct: () => Promise<void>;
  readonly children: ComponentChildren;
}

function ActionButton({ isPrimary, onAct, children }: ActionButtonProps) {
  const [isBusy, setIsBusy] = useState(false);
  const [error, setError] = useState<unknown>();
  const act = () => {
    setIsBusy(true);
    onAct()
      .catch(setError)
      .finally(() => setIsBusy(false));
  };
  return (
    <>
      {error !== undefined && <Failure error={error} />}
      <div class="buttons">
        <button type="button" class={isPrimary ? 'primary' : undefined} disabled={isBusy} onClick={act}>
          {children}
        </button>
      </div>
    </>
  );
}
