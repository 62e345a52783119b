// A provider that lets everybody in under the name that they type. Prints its address.
//
// Beside the provider's own pages, tests can ask for:
//   /test/set?JSON                     change `behaviour`
//   /test/seen                         the requests for codes and tokens, with their errors
//   /test/answer?code=CODE&user=NAME   confirm a device's code as a person in a browser would; without a user, deny it
import { createHash } from "node:crypto";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import Provider from "oidc-provider";

const DEVICE = "urn:ietf:params:oauth:grant-type:device_code";
const behaviour = {
  tokenSeconds: 3600,
  codeSeconds: 600,
  // Nodes accept expired tokens for 30 s. A slow clock here saves tests from waiting that long.
  lagSeconds: 0,
  // Demand PKCE of devices without announcing it, as Keycloak can, and refuse the scope of groups.
  strict: false,
  // Errors with which the next requests for tokens are answered; "down" is status 503.
  errors: [],
  down: false,
};
const seen = [];
const challenges = new Map();
const now = Date.now;
Date.now = () => now() - 1000 * behaviour.lagSeconds;

async function answer(address, code, user) {
  const cookies = new Map();
  const visit = async (url, form) => {
    const headers = { cookie: [...cookies].map((pair) => pair.join("=")).join("; ") };
    const sent = form ? { method: "POST", body: new URLSearchParams(form) } : {};
    const reply = await fetch(new URL(url, address), { headers, redirect: "manual", ...sent });
    for (const cookie of reply.headers.getSetCookie()) cookies.set(...cookie.match(/^([^=]*)=([^;]*)/).slice(1));
    const next = reply.headers.get("location");
    return next ? visit(next) : reply.text();
  };
  const find = (page, pattern) => page.match(pattern)?.[1];
  const xsrf = find(await visit("/device"), /name="xsrf" value="(.*?)"/);
  let page = await visit("/device", { xsrf, user_code: code, [user ? "confirm" : "abort"]: "yes" });
  for (let prompt; (prompt = find(page, /name="prompt" value="(.*?)"/)); ) {
    page = await visit(find(page, /action="(.*?)"/), { prompt, login: user, password: "any" });
  }
  return page;
}

// Changes the provider's answers as `behaviour` says.
async function misbehave(ctx, next) {
  const refuse = (error, error_description) => Object.assign(ctx, { status: 400, body: { error, error_description } });
  // `prun` ends its scopes with a space, which only this provider's strict reading of the standard refuses.
  if (ctx.path === "/device/auth") ctx.req.body = (await text(ctx.req)).replace("+&", "&");
  const error = ctx.path === "/token" && (behaviour.down ? "down" : behaviour.errors.shift());
  if (error) refuse(error).status = error === "down" ? 503 : 400;
  else await next();
  const form = ctx.oidc?.body ?? {};
  if (ctx.path === "/device/auth" && ctx.status === 200) {
    ctx.body.interval = 1;
    challenges.set(ctx.body.device_code, form.code_challenge);
    if (behaviour.strict && !form.code_challenge) refuse("invalid_request", "Missing parameter: code_challenge_method");
    else if (behaviour.strict && form.scope.includes("wlcg.groups")) refuse("invalid_scope");
  }
  if (behaviour.strict && form.grant_type === DEVICE) {
    const digest = createHash("sha256").update(form.code_verifier ?? "").digest("base64url");
    if (digest !== challenges.get(form.device_code)) refuse("invalid_grant", "PKCE verification failed");
  }
  if (behaviour.strict && ctx.path.startsWith("/.well-known")) delete ctx.body.code_challenge_methods_supported;
  if (/^\/(token|device\/auth)/.test(ctx.path)) {
    seen.push({ ...form, path: ctx.path, ms: now(), error: ctx.body?.error, user_code: ctx.body?.user_code });
  }
}

const server = createServer();
server.listen(0, "127.0.0.1", () => {
  const address = `http://127.0.0.1:${server.address().port}`;
  const device = { grant_types: [DEVICE, "refresh_token"], response_types: [], redirect_uris: [] };
  const claims = (id) => ({ sub: id, name: id, preferred_username: id, "wlcg.groups": [`/${id}`] });
  const provider = new Provider(address, {
    clients: [
      { client_id: "pages", redirect_uris: ["http://127.0.0.1/login"], token_endpoint_auth_method: "none" },
      // Its refresh tokens rotate, and one that is used twice ends the login.
      { client_id: "cli", token_endpoint_auth_method: "none", ...device },
      { client_id: "with-secret", client_secret: "ab+cd/ef=", ...device },
    ],
    findAccount: (_, id) => ({ accountId: id, claims: () => claims(id) }),
    claims: { openid: ["sub"], profile: ["name", "preferred_username"], "wlcg.groups": ["wlcg.groups"] },
    conformIdTokenClaims: false,
    features: { deviceFlow: { enabled: true }, revocation: { enabled: true } },
    ttl: { IdToken: () => behaviour.tokenSeconds, DeviceCode: () => behaviour.codeSeconds },
  });
  // The pages choose their port later.
  provider.Client.prototype.redirectUriAllowed = (uri) => /^http:\/\/127\.0\.0\.1:\d+\/login$/.test(uri);
  provider.use(async (ctx, next) => {
    if (ctx.path === "/test/set") ctx.body = Object.assign(behaviour, JSON.parse(decodeURIComponent(ctx.querystring)));
    else if (ctx.path === "/test/seen") ctx.body = seen;
    else if (ctx.path === "/test/answer") ctx.body = await answer(address, ctx.query.code, ctx.query.user);
    else await misbehave(ctx, next);
  });
  server.on("request", provider.callback());
  console.log(address);
});
