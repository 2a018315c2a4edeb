/**
 * Replaces the <style> elements of xterm.js (see vite.config.ts). The Content Security Policy blocks
 * such elements, but allows constructed style sheets. The element ignores markup, so only scripts can set its rules.
 */
class AdoptedStyle extends HTMLElement {
  private sheet = new CSSStyleSheet();

  override set textContent(css: string) {
    this.sheet.replaceSync(css);
  }

  connectedCallback() {
    document.adoptedStyleSheets.push(this.sheet);
  }

  disconnectedCallback() {
    document.adoptedStyleSheets = document.adoptedStyleSheets.filter((sheet) => sheet !== this.sheet);
  }
}

customElements.define("adopted-style", AdoptedStyle);
