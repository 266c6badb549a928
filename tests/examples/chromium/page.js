// Opens a page of examples/browser in Chromium. Each line "FLAG USER" of the input goes into the page's
// fields, and the page's output is printed. So a page can be asked like the other examples.
// usage: node page.js CHROMIUM URL
import { createInterface } from "node:readline";
import { chromium } from "playwright-core";

/**
 * Runs in the page. For the same flag and user it only reads, so the page must have followed by itself.
 * @param {string[]} lines
 * @returns {Promise<string>}
 */
async function enter(lines) {
  const fields = document.querySelectorAll("input");
  const [output] = document.querySelectorAll("output");
  const answers = [];
  for (const line of lines) {
    for (const [at, text] of line.split(" ").entries()) {
      if (fields[at].value === text) continue;
      await new Promise((shown) => {
        new MutationObserver((_, observer) => shown(observer.disconnect())).observe(output, {
          childList: true,
        });
        fields[at].value = text;
        fields[at].dispatchEvent(new Event("change"));
      });
    }
    answers.push(output.value);
  }
  return answers.join("\n");
}

const [executablePath, url] = process.argv.slice(2);
const browser = await chromium.launch({ executablePath, args: ["--disable-gpu"] });
const page = await browser.newPage();
page.setDefaultTimeout(0);
page.on("console", (message) => console.error(message.text()));
page.on("pageerror", (error) => console.error(error));
await page.goto(url);
await page.waitForSelector("output:not(:empty)");

// A call into the page costs more than an evaluation, so each takes the lines that are waiting.
/** @type {string[]} */
const waiting = [];
let done = Promise.resolve();
for await (const line of createInterface({ input: process.stdin })) {
  waiting.push(line);
  done = done.then(async () => {
    if (waiting.length > 0) console.log(await page.evaluate(enter, waiting.splice(0)));
  });
}
await done;
await browser.close();
