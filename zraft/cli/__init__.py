"""The `zraft` command line: `zraft NOUN VERB`.

main           the entry point; imports only the command that runs
options        global flags, command registration, help layout and usage errors
commands/      the commands, one module or package per noun
shared/        what the commands of several nouns use
kv_text/       the store as text: exports, imports, and transactions that users write
wrapping/      running a user's command while a lock is held
recordings/    what `dashboard export` plays
output         output formats, tables, colour and progress
held_warnings  warnings that wait for the end of a command with --json
stdout         keeping what a user's module prints out of a result
errors         exit codes, error output and crash reports
targets        resolving node names and roles such as `leader`
confirm        confirmation prompts for destructive commands
durations      parsing and formatting durations
parameters     units and ranges in numbers, and capitals in choices
words          the order of the words: repeated lists, and flags behind a user's command
guesses        what a wrong command means: other tools' verbs and flags, and typos
"""
