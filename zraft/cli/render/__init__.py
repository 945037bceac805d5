"""Results as text and as JSON documents. Nothing here defines a command.

up         `cluster up`: progress, summary and next steps
tables     tables that fit a narrow terminal
prose      line breaks for English and Chinese
"""
