// The rules for the script of the page, and for this file.
const { configs } = require("@eslint/js");
const { browser, commonjs } = require("globals");

module.exports = [
  configs.recommended,
  { files: ["**/*.js"], languageOptions: { sourceType: "script", globals: browser } },
  { files: ["**/*.cjs"], languageOptions: { globals: commonjs } },
];
