// Draws the Mermaid blocks of a page.

/** @type {{initialize(settings: object): void, run(): Promise<void>}} */
const diagrams = Reflect.get(window, "mermaid");

for (const code of document.querySelectorAll("code.language-mermaid")) {
  const diagram = document.createElement("div");
  diagram.className = "mermaid";
  diagram.textContent = code.textContent;
  code.closest("pre")?.replaceWith(diagram);
}
const isDark = document.documentElement.matches(".ayu, .coal, .navy");
diagrams.initialize({ startOnLoad: false, theme: isDark ? "dark" : "neutral" });
void diagrams.run();
