// Replaces the theme switch of `deno doc`. This one shares the reader's choice
// with VitePress, and follows the system until the reader has made one.
{
  const KEY = "vitepress-theme-appearance";
  const { classList } = document.documentElement;
  const choice = localStorage.getItem(KEY) ?? "auto";
  const prefersDark = matchMedia("(prefers-color-scheme: dark)").matches;
  classList.toggle("dark", choice === "auto" ? prefersDark : choice === "dark");

  addEventListener("DOMContentLoaded", () => {
    const button = document.getElementById("theme-toggle");
    const swapIcons = () => {
      for (const icon of button.children) icon.classList.toggle("hidden");
    };
    if (classList.contains("dark")) swapIcons();
    button.removeAttribute("style");
    button.addEventListener("click", () => {
      localStorage.setItem(KEY, classList.toggle("dark") ? "dark" : "light");
      swapIcons();
    });
  });
}
