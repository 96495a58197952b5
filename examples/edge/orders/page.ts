/**
 * The order form that `edge.ts` serves. The browser polls for the job's progress, so that each
 * request to the edge function stays short.
 *
 * @module
 */

export const MAX_QUANTITY = 100;

export const PAGE: string = `<!doctype html>
<html lang="en">
<title>Order lamps</title>
<form>
  <label>Lamps <input type="number" value="10" min="1" max="${MAX_QUANTITY}" required></label>
  <button>Order</button>
  <progress max="100" value="0" aria-label="Packed"></progress>
  <output></output>
</form>
<script>
  const [form, input, button, bar, output] =
    document.querySelectorAll("form, input, button, progress, output");

  async function ask(path, options) {
    const response = await fetch(path, options);
    const answer = await response.json();
    if (!response.ok) throw new Error(answer.error);
    return answer;
  }

  async function follow(id) {
    while (true) {
      const { state, progress, result } = await ask("/orders/" + id);
      bar.value = progress?.percent ?? 0;
      output.value = result ?? state;
      if (["done", "failed", "cancelled"].includes(state)) return;
      await new Promise((resolve) => setTimeout(resolve, 500));
    }
  }

  form.onsubmit = async (event) => {
    event.preventDefault();
    button.disabled = true;
    try {
      const body = JSON.stringify({ quantity: input.valueAsNumber });
      const { id } = await ask("/orders", { method: "POST", body });
      await follow(id);
    } catch (error) {
      output.value = error.message;
    }
    button.disabled = false;
  };
</script>`;
