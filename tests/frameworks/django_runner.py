"""Runs Django's own tests: it knows which must fail, and checks that they use the cluster."""

import os

from django.test.runner import DiscoverRunner
from django.test.utils import iter_test_cases
from proof import must_use_the_cluster

EXPECTED_FAILURES = {
    "A password is refused, because zraft would not use it.": (
        "backends.tests.BackendTestCase.test_unicode_password",
    ),
    "Transactions begin with BEGIN IMMEDIATE.": (
        "backends.base.test_base.DatabaseWrapperLoggingTests.test_commit_debug_log",
        "backends.sqlite.tests.TestTransactionMode.test_default_transaction_mode",
    ),
    "A lock is the writer's turn: SQLite sees only a comment, and all rows are locked.": (
        "get_or_create.tests.UpdateOrCreateTransactionTests.test_creation_in_transaction",
        "select_for_update.tests.SelectForUpdateTests.test_for_update_after_from",
        "select_for_update.tests.SelectForUpdateTests.test_skip_locked_skips_locked_rows",
    ),
    "The backend does not probe for JSON, which APSW always has.": (
        "backends.sqlite.test_features.FeaturesTests.test_supports_json_field_operational_error",
    ),
    "It mocks Django's own dbshell, which the backend replaces.": (
        (
            "dbshell.test_sqlite.SqliteDbshellCommandTestCase"
            ".test_non_zero_exit_status_when_path_to_db_is_path"
        ),
    ),
    "They set up tests in the database that NAME has by then. A user's tests would empty it.": (
        "test_runner.test_debug_sql.TestDebugSQL.test_output_normal",
        "test_runner.test_debug_sql.TestDebugSQL.test_output_verbose",
        "test_runner.test_debug_sql.TestDebugSQL.test_setupclass_exception",
    ),
    "It expects a worker to open a file, but the clone is in the cluster.": (
        (
            "backends.sqlite.test_creation.TestDbSignatureTests"
            ".test_setup_worker_connection_respects_test_database_name"
        ),
    ),
}
"""The ids of the tests for each reason. If one of them passes, the run fails."""

if os.geteuid() == 0:
    EXPECTED_FAILURES["They expect a permission error, which root does not get."] = (
        "admin_scripts.tests.StartApp.test_custom_app_directory_creation_error_handling",
        "file_uploads.tests.DirectoryCreationTests.test_readonly_root",
        "i18n.test_compilation.PoFileTests.test_no_write_access",
        "mail.test_backends.FileBackendPathLibTests.test_error_if_file_path_is_not_writable",
        "mail.test_backends.FileBackendTests.test_error_if_file_path_is_not_writable",
        "template_tests.test_loaders.FileSystemLoaderTests.test_permissions_error",
    )


class Runner(DiscoverRunner):
    def run_suite(self, suite, **options):
        expected = {name for names in EXPECTED_FAILURES.values() for name in names}
        for test in iter_test_cases(suite):
            if test.id() in expected:
                test.__unittest_expecting_failure__ = True
        # The tables exist by now, so what counts is the work of the tests themselves.
        with must_use_the_cluster():
            return super().run_suite(suite, **options)
