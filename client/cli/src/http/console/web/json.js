// Formats JSON. It works on the text, because parsing would round large numbers and drop repeated keys.

const TOKEN = /"(?:[^"\\]|\\.)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s{}[\],:"]+/g;
/** Deeper levels are not indented further. */
const DEPTH_MAX = 16;

/**
 * Splits a JSON object or array into pieces, with white space. Returns null for other text.
 * @param {string} text
 * @param {boolean} isIndented Whether each value gets a line.
 * @returns {{kind: 'key' | 'string' | 'literal' | 'syntax', text: string}[] | null}
 */
export function formatJson(text, isIndented) {
  if (!isDocument(text)) return null;
  const tokens = text.match(TOKEN) ?? [];
  let depth = 0;
  const newLine = (otherwise = '') => (isIndented ? `\n${'  '.repeat(Math.min(depth, DEPTH_MAX))}` : otherwise);
  return tokens.map((token, index) => {
    if (token.startsWith('"')) return {kind: tokens[index + 1] === ':' ? 'key' : 'string', text: token};
    if (token === '{' || token === '[') {
      depth += 1;
      return {kind: 'syntax', text: token + newLine()};
    }
    if (token === '}' || token === ']') {
      depth -= 1;
      return {kind: 'syntax', text: newLine() + token};
    }
    if (token === ',' || token === ':') return {kind: 'syntax', text: token + (token === ',' ? newLine(' ') : ' ')};
    return {kind: /^[[{]/.test(token) ? 'syntax' : 'literal', text: token.replace(/\s/g, '')};
  });
}

/** @param {string} text */
function isDocument(text) {
  try {
    return JSON.parse(text) instanceof Object;
  } catch {
    return false;
  }
}
