// Before the first paint: the theme that was chosen in this browser, or else the system's. And a way out where a part of the page
// never comes, because the node or the network went away meanwhile: nothing else runs then.
{
  const RETRY_MS = 1000;
  const system = matchMedia("(prefers-color-scheme: dark)");
  const setTheme = () => {
    let chosen = null;
    try {
      chosen = localStorage.getItem("vaylix-theme");
    } catch (_refused) {
      // A browser that keeps nothing for pages follows the system.
    }
    document.documentElement.dataset.theme = chosen ?? (system.matches ? "dark" : "light");
  };
  system.addEventListener("change", setTheme);
  setTheme();

  let isTrying = false;
  const again = () =>
    fetch("/", { cache: "no-store" }).then(
      // What answers in the place of a node that is away is no page.
      (answer) => (answer.ok ? location.reload() : setTimeout(again, RETRY_MS)),
      () => setTimeout(again, RETRY_MS),
    );
  const missed = (event) => {
    if (isTrying || !["SCRIPT", "LINK"].includes(event.target.tagName)) return;
    isTrying = true;
    setTimeout(again, RETRY_MS);
  };
  // Such events do not bubble.
  addEventListener("error", missed, true);
}
