/**
 * The default theme, with room for samples. It remembers the reader's platform for all tabs.
 *
 * @module
 */

import { onContentUpdated } from "vitepress";
import theme from "vitepress/theme";
import { onMounted } from "vue";
import "./style.css";

const KEY = "bq-platform";
const LABEL = ".vp-code-group label";

/** @type {() => void} */
function showPlatform() {
  const platform = localStorage.getItem(KEY);
  for (const label of document.querySelectorAll(LABEL)) {
    if (label.textContent !== platform) continue;
    // A click would also scroll to the tab.
    const group = label.closest(".vp-code-group");
    const chosen = [...group.querySelectorAll("label")].indexOf(label);
    label.control.checked = true;
    for (
      const [at, block] of [...group.querySelector(".blocks").children]
        .entries()
    ) {
      block.classList.toggle("active", at === chosen);
    }
  }
}

/** @type {(event: Event) => void} */
function rememberPlatform({ target }) {
  const label = target.labels?.[0];
  if (!label?.matches(LABEL)) return;
  localStorage.setItem(KEY, label.textContent);
  showPlatform();
}

export default {
  extends: theme,
  setup() {
    onContentUpdated(showPlatform);
    onMounted(() => addEventListener("change", rememberPlatform));
  },
};
