// Language selection. Every text of the page is a pair, [English, Chinese], written where it is used, so that
// both are changed together.

const LANGUAGES = ["en", "zh"];
let selected = 0;

export function speak(language) {
  selected = Math.max(0, LANGUAGES.indexOf(language.slice(0, 2)));
}

export const pick = ([english, chinese]) => (selected ? chinese : english);
