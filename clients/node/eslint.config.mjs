import js from "@eslint/js";
import { defineConfig } from "eslint/config";
import globals from "globals";
import typescript from "typescript-eslint";

/** The folders of `src`. Each imports only those before it, and none of the files at the top. */
const FOLDERS = ["context", "coordinator", "databases", "transactions", "calls", "actions"];
const TOP_FILES = ["index", "testing", "coordinator", "actions"];

function importRules(folder, position) {
  const forbidden = [
    ...FOLDERS.slice(position + 1).map((later) => `\\.\\./${later}/`),
    ...TOP_FILES.map((file) => `\\.\\./${file}(\\.js)?$`),
    // These lead to the index too.
    "\\.\\./?$",
    "^accede(/|$)",
  ];
  const regex = forbidden.join("|");
  const message =
    `A folder imports only those before it: ${FOLDERS.join(", ")}. ` +
    "Move the definition to an earlier folder, or pass it in.";
  return {
    files: [`**/src/${folder}/**/*.ts`],
    rules: {
      "no-restricted-imports": ["error", { patterns: [{ regex, message }] }],
      "no-restricted-syntax": [
        "error",
        {
          selector: "ImportExpression, TSImportType",
          message: "Use an import declaration, so that the order of the folders is checked.",
        },
      ],
    },
  };
}

export default defineConfig(
  { ignores: ["**/dist", "**/generated"] },
  js.configs.recommended,
  { languageOptions: { globals: globals.node } },
  {
    files: ["**/*.ts"],
    extends: [typescript.configs.strictTypeChecked],
    languageOptions: { parserOptions: { projectService: true } },
    rules: { "@typescript-eslint/explicit-module-boundary-types": "error" },
  },
  FOLDERS.map(importRules),
  // Loading the ORMs' types a second time would take longer than all the rest.
  { files: ["tests/**"], extends: [typescript.configs.disableTypeChecked] },
);
