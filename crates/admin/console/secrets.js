// Hides the passwords in typed commands. The server does the same for its logs, in `observe/redact.rs`.

import { splitLine } from './bytes.js';

export const REDACTED = '(redacted)';
const SECRET_DIRECTIVE = /^(master|primary)(auth|user)$|(pass|password|secret)$/;
/** The start of an ACL rule that adds or removes a password or its hash. */
const PASSWORD_RULE = /^[><#!]/;
/** Matches the words of `splitLine`. A word with a misplaced quote extends to the end of the line. */
const WORD = /(?:"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])*')(?=\s|$)|["'].*|\S+/g;

/** Returns the text as it was typed, except for its passwords. Also accepts text with syntax errors. */
export const redact = (text) => text.split('\n').map(redactLine).join('\n');

/** Returns the arguments of a command that contain a password. */
export function secretsOf(command) {
  const isSecret = secretTest(command);
  return command.filter((word, index) => typeof word === 'string' && isSecret(index));
}

function redactLine(line) {
  const words = (line.match(WORD) ?? []).map(unquote);
  const isSecret = secretTest(words);
  const isAcl = words[0]?.toLowerCase() === 'acl';
  let index = -1;
  return line.replace(WORD, (typed) => {
    index += 1;
    return isSecret(index) ? (isAcl ? words[index][0] : '') + REDACTED : typed;
  });
}

function unquote(typed) {
  try {
    const [word] = splitLine(typed);
    return typeof word === 'string' ? word : typed.slice(1);
  } catch {
    return typed.slice(1);
  }
}

/** Returns a function that tells whether the argument at an index is secret. */
function secretTest(command) {
  const words = command.map((word) => word.toLowerCase?.() ?? '');
  const [name, subcommand] = words;
  const follows = (option, count, index) => words.slice(Math.max(0, index - count), index).includes(option);
  if (name === 'auth') return (index) => index > 0;
  if (name === 'hello') return (index) => follows('auth', 2, index);
  if (name === 'migrate') return (index) => follows('auth', 1, index) || follows('auth2', 2, index);
  if (name === 'acl' && subcommand === 'setuser') return (index) => PASSWORD_RULE.test(words[index]);
  if (name === 'config' && subcommand === 'set') return (index) => index % 2 === 1 && SECRET_DIRECTIVE.test(words[index - 1]);
  return () => false;
}
