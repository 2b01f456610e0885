// Usage: node server.mjs PACKAGE_DIRECTORY PORT [ADDRESS]
// Runs npm's oidc-provider on loopback, with the public client `strongroom`. Tests control it by posting JSON:
//
//   /test/user     {name, groups}   adds or changes a user, or removes one if `groups` is null
//   /test/rotate   {}               replaces the signing key
//   /test/tamper   {claims, replay} changes claims of the next ID token, or replaces it with the previous one
//                  {failures}       answers this many token requests with HTTP 502
//                  {userInfoFails}  answers UserInfo requests with HTTP 502
//   /test/browse   {url, user}      signs in at `url` as a browser would, and returns the last page
//   /test/webhook  any              records a notification, and returns all recorded ones
//
// With ADDRESS, it serves HTTPS on that address instead, with tls.crt and tls.key from the current directory.
import { generateKeyPairSync, randomUUID, sign } from 'node:crypto';
import { readFileSync } from 'node:fs';
import http from 'node:http';
import https from 'node:https';
import { json } from 'node:stream/consumers';
import { pathToFileURL } from 'node:url';

const [directory, port, address] = process.argv.slice(2);
const { default: Provider } = await import(pathToFileURL(`${directory}/lib/index.js`).href);
const issuer = address ? `https://${address}:${port}` : `http://127.0.0.1:${port}`;
const tls = address ? { cert: readFileSync('tls.crt'), key: readFileSync('tls.key') } : {};
const notifications = [];
const users = new Map();
let tampering = {};
let previousToken;

function withClaims(token, claims, key) {
  const [header, payload] = token.split('.');
  const changed = { ...JSON.parse(Buffer.from(payload, 'base64url').toString()), ...claims };
  const signed = `${header}.${Buffer.from(JSON.stringify(changed, (_, value) => value ?? undefined)).toString('base64url')}`;
  return `${signed}.${sign('sha256', Buffer.from(signed), key).toString('base64url')}`;
}

function createProvider() {
  const { privateKey } = generateKeyPairSync('rsa', { modulusLength: 2048 });
  const created = new Provider(issuer, {
    clients: [
      {
        client_id: 'strongroom',
        application_type: 'native',
        token_endpoint_auth_method: 'none',
        redirect_uris: ['http://127.0.0.1/callback'],
        grant_types: ['authorization_code', 'urn:ietf:params:oauth:grant-type:device_code'],
      },
    ],
    jwks: { keys: [{ ...privateKey.export({ format: 'jwk' }), kid: randomUUID() }] },
    claims: { openid: ['sub'], profile: ['preferred_username', 'groups'], email: ['email'] },
    conformIdTokenClaims: false,
    features: { deviceFlow: { enabled: true }, devInteractions: { enabled: false } },
    findAccount: (_, sub) => ({
      accountId: sub,
      claims: () => ({ sub, preferred_username: sub, groups: users.get(sub) }),
    }),
  });
  created.use(async (context, next) => {
    await next();
    const { body } = context;
    // Clients poll every five seconds by default.
    if (body?.device_code) body.interval = 1;
    if (!body?.id_token) return;
    if (tampering.claims) body.id_token = withClaims(body.id_token, tampering.claims, privateKey);
    if (tampering.replay) body.id_token = previousToken;
    [previousToken, tampering] = [body.id_token, { userInfoFails: tampering.userInfoFails }];
  });
  return created;
}

let provider = createProvider();

// Replaces the login and consent pages. The browser names its user in a header.
async function interact(request, response) {
  const accountId = request.headers['x-user'];
  let result = { error: 'access_denied', error_description: 'no such <b>user</b>' };
  if (users.has(accountId)) {
    const { params } = await provider.interactionDetails(request, response);
    const grant = new provider.Grant({ accountId, clientId: params.client_id });
    grant.addOIDCScope(params.scope);
    result = { login: { accountId }, consent: { grantId: await grant.save() } };
  }
  await provider.interactionFinished(request, response, result);
}

// Follows redirects and submits forms, until a page has neither or shows an error.
async function browse({ url, user }) {
  const cookies = new Map();
  let form = {};
  for (let step = 0; step < 20; step++) {
    const cookie = [...cookies.values()].join('; ');
    const response = await fetch(url, { ...form, redirect: 'manual', headers: { cookie, 'x-user': user } });
    for (const [pair] of response.headers.getSetCookie().map((line) => line.split(';'))) {
      cookies.set(pair.split('=')[0], pair);
    }
    const text = await response.text();
    const location = response.headers.get('location');
    const action = text.includes('class="red"') ? undefined : /<form[^>]* action="([^"]+)"/.exec(text)?.[1];
    if (!location && !action) return { status: response.status, type: response.headers.get('content-type'), text };
    const fields = [...text.matchAll(/type="hidden" name="([^"]+)" value="([^"]*)"/g)].map((it) => it.slice(1));
    form = location ? {} : { method: 'POST', body: new URLSearchParams(fields) };
    url = new URL(location ?? action, url);
  }
  throw new Error(`the sign-in does not end at ${url}`);
}

const controls = {
  '/test/user': ({ name, groups }) => void (groups ? users.set(name, groups) : users.delete(name)),
  '/test/rotate': () => void (provider = createProvider()),
  '/test/tamper': (wanted) => void (tampering = wanted),
  '/test/browse': browse,
  '/test/webhook': (message) => (notifications.push(message), notifications),
};

(address ? https : http).createServer(tls, async (request, response) => {
  try {
    const control = controls[request.url];
    if (control) response.end(JSON.stringify((await control(await json(request))) ?? {}));
    else if (request.url === '/token' && tampering.failures-- > 0) response.writeHead(502).end('Bad Gateway');
    else if (request.url === '/me' && tampering.userInfoFails) response.writeHead(502).end('Bad Gateway');
    else if (request.url.startsWith('/interaction/')) await interact(request, response);
    else await provider.callback()(request, response);
  } catch (error) {
    response.writeHead(500).end(error.stack);
  }
}).listen(Number(port), address ?? '127.0.0.1');
