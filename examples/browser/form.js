import { OpenFeature, ProviderEvents } from "@openfeature/web-sdk";

/**
 * Shows the flag that the page names for its user, and keeps it current.
 * @param {import("@openfeature/web-sdk").Provider} provider
 * @returns {Promise<void>}
 */
export async function showFlag(provider) {
  const [flag, user] = document.querySelectorAll("input");
  const [output] = document.querySelectorAll("output");
  const client = OpenFeature.getClient();
  let pendingUsers = 0;

  function show() {
    // Until a change of the user is complete, the provider still has the flags of the previous one.
    if (pendingUsers > 0) return;
    // This sends no request: the provider has all flags of the user. After an error, the value is false.
    const found = client.getBooleanDetails(flag.value, false);
    output.value = `${flag.value} for ${user.value}: ${found.value} (${found.reason})`;
  }

  await OpenFeature.setProviderAndWait(provider, { targetingKey: user.value });
  client.addHandler(ProviderEvents.ConfigurationChanged, show);
  flag.addEventListener("change", show);
  user.addEventListener("change", async () => {
    pendingUsers++;
    await OpenFeature.setContext({ targetingKey: user.value });
    pendingUsers--;
    show();
  });
  show();
}
