// Draws a page's Mermaid blocks in the colours of the book's theme. Mermaid is large, so only pages with a diagram load it.

(() => {
  const diagrams = [...document.querySelectorAll("code.language-mermaid")].map((code) => {
    const element = document.createElement("div");
    element.className = "mermaid";
    code.parentElement.replaceWith(element);
    return { element, text: code.textContent };
  });
  if (diagrams.length === 0) {
    return;
  }

  const root = document.documentElement;
  let drawnTheme;
  let drawnCount = 0;

  async function draw() {
    const isDark = ["ayu", "coal", "navy"].some((name) => root.classList.contains(name));
    const theme = isDark ? "dark" : "default";
    if (theme === drawnTheme) {
      return;
    }
    drawnTheme = theme;

    mermaid.initialize({ startOnLoad: false, theme });
    for (const { element, text } of diagrams) {
      const { svg } = await mermaid.render(`diagram-${drawnCount++}`, text);
      element.innerHTML = svg;
    }
  }

  const script = document.createElement("script");
  script.src = `${path_to_root}mermaid/mermaid.min.js`;
  script.onload = () => {
    draw();
    new MutationObserver(draw).observe(root, { attributeFilter: ["class"] });
  };
  document.head.append(script);
})();
