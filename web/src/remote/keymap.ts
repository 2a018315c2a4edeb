// A guest receives key positions and applies its own layout. Pasting therefore has to know which keys
// produce each character in that layout.

const letters = (row: string) => [...row].map((letter) => `Key${letter}`);
const positions = [
  ["Backquote", ...[..."1234567890"].map((digit) => `Digit${digit}`), "Minus", "Equal"],
  [...letters("QWERTYUIOP"), "BracketLeft", "BracketRight"],
  [...letters("ASDFGHJKL"), "Semicolon", "Quote", "Backslash"],
  ["IntlBackslash", ...letters("ZXCVBNM"), "Comma", "Period", "Slash"],
];

/** The characters in each row of positions. A space marks a key without a character. */
interface Layout {
  plain: string[];
  shift: string[];
  altGr?: string[];
  deadKeys?: string;
}

export const layouts: Record<string, Layout> = {
  "English (US)": {
    plain: ["`1234567890-=", "qwertyuiop[]", "asdfghjkl;'\\", " zxcvbnm,./"],
    shift: ["~!@#$%^&*()_+", "QWERTYUIOP{}", 'ASDFGHJKL:"|', " ZXCVBNM<>?"],
  },
  "English (UK)": {
    plain: ["`1234567890-=", "qwertyuiop[]", "asdfghjkl;'#", "\\zxcvbnm,./"],
    shift: ['¬!"£$%^&*()_+', "QWERTYUIOP{}", "ASDFGHJKL:@~", "|ZXCVBNM<>?"],
    altGr: ["    €"],
  },
  French: {
    plain: ["²&é\"'(-è_çà)=", "azertyuiop $", "qsdfghjklmù*", "<wxcvbn,;:!"],
    shift: [" 1234567890°+", "AZERTYUIOP £", "QSDFGHJKLM%µ", ">WXCVBN?./§"],
    altGr: ["  ~#{[|`\\^@]}", "  €"],
  },
  German: {
    plain: ["^1234567890ß´", "qwertzuiopü+", "asdfghjklöä#", "<yxcvbnm,.-"],
    shift: ['°!"§$%&/()=?`', "QWERTZUIOPÜ*", "ASDFGHJKLÖÄ'", ">YXCVBNM;:_"],
    altGr: ["  ²³   {[]}\\", "@ €        ~", "", "|      µ"],
    deadKeys: "^´`",
  },
};

/** An X11 keysym and a KeyboardEvent.code. */
export type Key = [number, string];

const whitespace: Record<string, Key> = { " ": [0x20, "Space"], "\n": [0xff0d, "Enter"], "\t": [0xff09, "Tab"] };
const modifiers = { plain: [], shift: [[0xffe1, "ShiftLeft"]], altGr: [[0xfe03, "AltRight"]] } satisfies Record<
  string,
  Key[]
>;

function chordsFor(char: string, layout: Layout): Key[][] | undefined {
  if (whitespace[char]) return [[whitespace[char]]];
  for (const level of ["plain", "shift", "altGr"] as const) {
    for (const [row, chars] of (layout[level] ?? []).entries()) {
      if (!chars.includes(char)) continue;
      const chord: Key[] = [...modifiers[level], [char.charCodeAt(0), positions[row][chars.indexOf(char)]]];
      return layout.deadKeys?.includes(char) ? [chord, [whitespace[" "]]] : [chord];
    }
  }
}

/** Returns the key combinations that type a text. It throws if the layout lacks a character. */
export function keystrokes(text: string, layout: string): Key[][] {
  return [...text].flatMap((char) => {
    const chords = chordsFor(char, layouts[layout]);
    if (!chords) throw new Error(`The ${layout} layout has no key for "${char}".`);
    return chords;
  });
}
