import css from "@eslint/css";
import js from "@eslint/js";
import globals from "globals";

export default [
  { files: ["**/*.{js,mjs}"], rules: js.configs.recommended.rules },
  { files: ["**/*.js"], languageOptions: { sourceType: "script", globals: globals.browser } },
  {
    files: ["**/*.css"],
    language: "css/css",
    plugins: { css },
    rules: {
      ...css.configs.recommended.rules,
      // Status classes set `--tone` for other rules.
      "css/no-invalid-properties": ["error", { allowUnknownVariables: true }],
      // The console supports current browsers; see docs/guides/console.md.
      "css/use-baseline": "off",
    },
  },
];
