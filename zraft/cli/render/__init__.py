"""Results as text and as JSON documents. Nothing here defines a command.

up         `cluster up`: progress, summary and next steps
faults     fault arguments, active faults and their expected effects
verdict    the verdicts of the checkers, with counterexamples
tables     tables that fit a narrow terminal
prose      line breaks for English and Chinese
"""
