// Run from the repository's root, to which the paths are relative.
import js from '@eslint/js';
import globals from 'globals';

const MARKUP = ['innerHTML', 'outerHTML', 'insertAdjacentHTML'];

export default [
  js.configs.recommended,
  {
    languageOptions: {globals: globals.browser},
    rules: {
      'eqeqeq': 'error',
      'max-lines': ['error', 500],
      'max-lines-per-function': ['error', 70],
      'no-restricted-properties': ['error', ...MARKUP.map((property) => ({property, message: 'User text must stay text.'}))],
      'no-var': 'error',
      'prefer-const': 'error',
    },
  },
  {files: ['tests/**'], languageOptions: {globals: globals.node}},
];
