/**
 * The default VitePress theme, with more room for code samples. When the reader picks a platform
 * tab, every tab group switches to that platform, and the choice is saved for other pages.
 *
 * @module
 */

import { onContentUpdated } from "vitepress";
import theme from "vitepress/theme";
import { onMounted } from "vue";
import "./style.css";

const STORAGE_KEY = "bq-platform";
const TAB_LABEL_SELECTOR = ".vp-code-group label";

/** @type {() => void} */
function showSavedPlatform() {
  const platform = localStorage.getItem(STORAGE_KEY);
  for (const label of document.querySelectorAll(TAB_LABEL_SELECTOR)) {
    if (label.textContent !== platform) continue;
    // Switch the tab by hand, because `label.click()` would also scroll to it.
    const group = label.closest(".vp-code-group");
    const selectedIndex = [...group.querySelectorAll("label")].indexOf(label);
    label.control.checked = true;
    for (
      const [index, block] of [...group.querySelector(".blocks").children]
        .entries()
    ) {
      block.classList.toggle("active", index === selectedIndex);
    }
  }
}

/** @type {(event: Event) => void} */
function rememberPlatform({ target }) {
  const label = target.labels?.[0];
  if (!label?.matches(TAB_LABEL_SELECTOR)) return;
  localStorage.setItem(STORAGE_KEY, label.textContent);
  showSavedPlatform();
}

export default {
  extends: theme,
  setup() {
    onContentUpdated(showSavedPlatform);
    onMounted(() => addEventListener("change", rememberPlatform));
  },
};
