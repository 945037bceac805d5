"""What every application goes through."""

from tests.support.shops import WORKER


def go_through_life(project, install, module="shop"):
    """`install` puts a version of the application with a given fee in place."""

    def run(line):
        printed = project.run(f"{line} --timeout 200s")
        assert "Traceback" not in printed
        assert "importing your classes" not in printed
        assert "which hides" not in printed

    install(1)
    run(f"cluster up -n 3 --object {module}:Shop")
    assert project.call("sell") == 1
    assert project.call("long_report") == WORKER

    run("node kill leader --wait")
    assert project.call("sell") == 1
    run("node start all")

    install(22)
    run("cluster deploy")
    assert project.call("sell") == 22

    backup = project.place.base / "shop.zbak"
    run(f"backup save {backup}")
    run("cluster down --purge --yes")
    run(f"backup restore {backup} -n 1 --yes")
    assert project.call("sell") == 22

    run("cluster down")
    run("cluster up")
    assert project.call("fees") == [1, 1, 22, 22]
    assert project.call("long_report") == WORKER
